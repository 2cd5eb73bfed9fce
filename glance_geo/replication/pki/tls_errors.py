# SPDX-License-Identifier: Apache-2.0
"""Translates TLS errors into messages that name the faulty certificate and the
fix.
"""

import ssl

_RENEWAL_ADVICE = (
    'to renew, run "glance-geo keys renew" on the host that has the CA'
)
_UNKNOWN_CA = (
    "the peer's certificate is not signed by any CA in this node's ca_file"
)
_EXPIRED_CODE = 10
# Problems with the peer's certificate, by OpenSSL X509_V_ERR code.
_PEER_CERTIFICATE_ERRORS = {
    9: "the peer's certificate is not valid yet: check the clocks of this "
    'node and of the host that has the CA',
    _EXPIRED_CODE: f"the peer's certificate has expired: {_RENEWAL_ADVICE}",
    2: _UNKNOWN_CA,
    18: _UNKNOWN_CA,
    19: _UNKNOWN_CA,
    20: _UNKNOWN_CA,
    21: _UNKNOWN_CA,
    62: "the peer's certificate is not valid for this address: reissue it "
    'with "glance-geo site init --address"',
}
_PEER_CERTIFICATE_ERRORS[64] = _PEER_CERTIFICATE_ERRORS[62]
# Problems with this node's certificate, by the TLS alert that the peer sends.
_LOCAL_CERTIFICATE_ERRORS = {
    'ALERT_CERTIFICATE_EXPIRED': 'the peer reports that the certificate of '
    f'this node has expired: {_RENEWAL_ADVICE}',
    'ALERT_UNKNOWN_CA': "the peer's ca_file does not contain the CA that "
    'signed the certificate of this node',
    'ALERT_BAD_CERTIFICATE': 'the peer rejects the certificate of this '
    'node, which may not be valid yet (check the clocks of the peer and the '
    'CA host), or may not include the address that the peer connected to '
    '("glance-geo site init --address")',
}


def is_expiry_error(error: BaseException | None) -> bool:
    """Return True if an error, or its cause, is an expired peer
    certificate.
    """
    while error is not None:
        if isinstance(error, ssl.SSLCertVerificationError):
            return error.verify_code == _EXPIRED_CODE
        error = error.__cause__ or error.__context__
    return False


def is_certificate_error(error: BaseException | None) -> bool:
    """Return True if an error, or its cause, is a certificate rejected by
    either side.

    Other connection errors indicate a network problem.
    """
    while error is not None:
        if isinstance(error, ssl.SSLCertVerificationError) or (
            isinstance(error, ssl.SSLError)
            and any(
                reason in (error.reason or '')
                for reason in _LOCAL_CERTIFICATE_ERRORS
            )
        ):
            return True
        error = error.__cause__ or error.__context__
    return False


def explain(error: OSError) -> str:
    """Return a message for a connection error, with advice for certificate
    problems.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        return _PEER_CERTIFICATE_ERRORS.get(
            error.verify_code, error.verify_message
        )
    if isinstance(error, ssl.SSLError):
        for reason, text in _LOCAL_CERTIFICATE_ERRORS.items():
            if reason in (error.reason or ''):
                return text
        return error.reason or str(error)
    return str(error)
