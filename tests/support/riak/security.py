# SPDX-License-Identifier: Apache-2.0
"""Riak's security mode: STARTTLS, logins and grants.

The states and error texts are those of OpenRiak 3.2 (``riak_api_pb_server``
and ``riak_core_security``).
"""

import contextlib
import dataclasses
import ssl
import struct
import threading
import time

from glance_geo.db.backends.riak import client_import

_pb = client_import.load().pb
messages = _pb.messages

_PERMISSIONS = {
    messages.MSG_CODE_GET_REQ: 'riak_kv.get',
    messages.MSG_CODE_PUT_REQ: 'riak_kv.put',
    messages.MSG_CODE_DEL_REQ: 'riak_kv.delete',
    messages.MSG_CODE_INDEX_REQ: 'riak_kv.index',
    messages.MSG_CODE_LIST_KEYS_REQ: 'riak_kv.list_keys',
    messages.MSG_CODE_GET_BUCKET_REQ: 'riak_core.get_bucket',
    messages.MSG_CODE_SET_BUCKET_REQ: 'riak_core.set_bucket',
    messages.MSG_CODE_GET_BUCKET_TYPE_REQ: 'riak_core.get_bucket_type',
    messages.MSG_CODE_GET_BUCKET_KEY_PREFLIST_REQ: 'riak_kv.get_preflist',
}


def server_context(certificate, ca_file):
    """Return Riak's default TLS settings: version 1.2, and an optional client
    certificate.

    :param certificate: path of the certificate and key, without the suffix
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.load_cert_chain(f'{certificate}.crt', f'{certificate}.key')
    context.load_verify_locations(ca_file)
    context.verify_mode = ssl.CERT_OPTIONAL
    return context


@dataclasses.dataclass
class Security:
    """The state after ``riak admin security enable``.

    :ivar contexts: the TLS settings of each node
    :ivar users: name -> password, or None for a certificate login
    :ivar grants: (user, bucket type, permission) for each grant
    :ivar delay: seconds before a failed login is reported; Riak waits 5
    :ivar login_lock: logins do not finish while a test holds this lock
    """

    contexts: list[ssl.SSLContext]
    users: dict[str, str | None]
    grants: set[tuple[str, str, str]] = dataclasses.field(default_factory=set)
    delay: float = 0.0
    login_lock: threading.Lock = dataclasses.field(
        default_factory=threading.Lock
    )

    def grant(self, command):
        """Apply ``riak admin security grant PERMISSIONS on TYPE to USER``."""
        *_, permissions, _, kind, _, user = command.split()
        self.grants |= {(user, kind, name) for name in permissions.split(',')}


class Session:
    """The security state of one connection.

    :param security: None if security is disabled
    :ivar socket: the connection, which STARTTLS replaces
    """

    def __init__(self, security, node, socket):
        self._security, self._node, self.socket = security, node, socket
        self._user = None

    def intercepts(self, code, body):
        """Respond to a message and return True, unless the message is a
        request that the node may execute.
        """
        if self._security is None:
            if code != messages.MSG_CODE_START_TLS:
                return False
            self._refuse('Security not enabled; STARTTLS not allowed.')
        elif not isinstance(self.socket, ssl.SSLSocket):
            self._start_tls(code)
        elif self._user is None:
            self._log_in(code, body)
        elif denial := self._denial(code, body):
            self._refuse(denial)
        else:
            return False
        return True

    def _start_tls(self, code):
        if code != messages.MSG_CODE_START_TLS:
            self._refuse('Security is enabled, please STARTTLS first')
            return
        self._send(code)
        # The original socket stays valid, so that a kill can shut it down.
        self.socket = self._security.contexts[self._node].wrap_socket(
            self.socket.dup(), server_side=True, do_handshake_on_connect=False
        )
        try:
            self.socket.do_handshake()
        except OSError:
            self.socket.close()

    def _log_in(self, code, body):
        if code != messages.MSG_CODE_AUTH_REQ:
            self._refuse('Security is enabled, please authenticate first')
            return
        request = _pb.riak_pb2.RpbAuthReq()
        request.ParseFromString(body)
        user = request.user.decode()
        with self._security.login_lock:
            accepted = self._accepts(user, request.password.decode())
        if accepted:
            self._user = user
            self._send(messages.MSG_CODE_AUTH_RESP)
        else:
            time.sleep(self._security.delay)
            self._refuse('Authentication failed')

    def _accepts(self, user, password):
        if user not in self._security.users:
            return False
        if self._security.users[user] is not None:
            return self._security.users[user] == password
        subject = (self.socket.getpeercert() or {}).get('subject', ())
        return (('commonName', user),) in subject

    def _denial(self, code, body):
        if code not in _PERMISSIONS:
            return None
        request = messages.MESSAGE_CLASSES[code]()
        request.ParseFromString(body)
        kind = request.type.decode() or 'default'
        if (self._user, kind, _PERMISSIONS[code]) in self._security.grants:
            return None
        bucket = getattr(request, 'bucket', b'').decode()
        return (
            f"Permission denied: User '{self._user}' does not have "
            f"'{_PERMISSIONS[code]}' on {kind}{bucket and '/'}{bucket}"
        )

    def _refuse(self, text):
        response = _pb.riak_pb2.RpbErrorResp(errmsg=text.encode(), errcode=0)
        self._send(messages.MSG_CODE_ERROR_RESP, response.SerializeToString())

    def _send(self, code, body=b''):
        with contextlib.suppress(OSError):
            self.socket.sendall(struct.pack('!IB', 1 + len(body), code) + body)
