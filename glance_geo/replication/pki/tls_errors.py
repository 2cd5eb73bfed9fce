# SPDX-License-Identifier: Apache-2.0
"""What an error of TLS means: whose certificate is the trouble, and what to
do. ``it`` is the node at the other end."""

import ssl

_NEW = '"glance-geo keys renew", where the authority is, makes a new one'
_UNKNOWN = 'no authority in ca_file here has signed its certificate'
_ENDED = 10
# By the codes of OpenSSL's X509_V_ERR_…: what is wrong with its certificate.
_ITS = {
    9: 'its certificate does not count yet: the clock is wrong here, or where '
    'the authority is',
    _ENDED: f'its certificate has ended: {_NEW}',
    2: _UNKNOWN,
    18: _UNKNOWN,
    19: _UNKNOWN,
    20: _UNKNOWN,
    21: _UNKNOWN,
    62: 'its certificate does not name this address: "glance-geo site init '
    '--address" does',
}
_ITS[64] = _ITS[62]
# By what the other end answers: what is wrong with the one of this node.
_OWN = {
    'ALERT_CERTIFICATE_EXPIRED': 'it says that the certificate of this node '
    f'has ended: {_NEW}',
    'ALERT_UNKNOWN_CA': 'its ca_file does not name the authority that signed '
    'the certificate of this node',
    'ALERT_BAD_CERTIFICATE': 'it refuses the certificate of this node, which '
    'may not count yet, where the clock is wrong there or where it was made; '
    'or not name the address at which it was reached ("glance-geo site init '
    '--address")',
}


def has_ended(error: BaseException | None) -> bool:
    """Say whether something failed since a certificate had ended."""
    while error is not None:
        if isinstance(error, ssl.SSLCertVerificationError):
            return error.verify_code == _ENDED
        error = error.__cause__ or error.__context__
    return False


def is_about_certificates(error: BaseException | None) -> bool:
    """Say whether something failed for a certificate: otherwise a connection
    that broke, or never came about, did so on its way."""
    while error is not None:
        if isinstance(error, ssl.SSLCertVerificationError) or (
            isinstance(error, ssl.SSLError)
            and any(reason in (error.reason or '') for reason in _OWN)
        ):
            return True
        error = error.__cause__ or error.__context__
    return False


def explained(error: OSError) -> str:
    """Return an error of a connection in words that say what to do."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return _ITS.get(error.verify_code, error.verify_message)
    if isinstance(error, ssl.SSLError):
        for reason, text in _OWN.items():
            if reason in (error.reason or ''):
                return text
        return error.reason or str(error)
    return str(error)
