# SPDX-License-Identifier: Apache-2.0
"""Replays exchanges with a real Riak cluster against the simulator.

``tests/data/riak-transcripts.json`` contains the recordings and describes
their format.
"""

import itertools
import json
import re
import socket
import struct

from tests import ROOT
from tests.support.riak.cluster import kv, messages, pb

SCENES = json.loads((ROOT / 'tests/data/riak-transcripts.json').read_text())[
    'scenes'
]

_BUCKET = b'replay'
_QUORUMS = {
    name: (1 << 32) - number
    for number, name in enumerate(('one', 'quorum', 'all', 'default'), 2)
}
_REQUESTS = {
    'ping': (messages.MSG_CODE_PING_REQ, None),
    'server_info': (messages.MSG_CODE_GET_SERVER_INFO_REQ, None),
    'get': (messages.MSG_CODE_GET_REQ, kv.RpbGetReq),
    'put': (messages.MSG_CODE_PUT_REQ, kv.RpbPutReq),
    'delete': (messages.MSG_CODE_DEL_REQ, kv.RpbDelReq),
    'index': (messages.MSG_CODE_INDEX_REQ, kv.RpbIndexReq),
    'get_bucket': (messages.MSG_CODE_GET_BUCKET_REQ, pb.RpbGetBucketReq),
}
_ANSWERS = {
    messages.MSG_CODE_ERROR_RESP: ('error', pb.RpbErrorResp),
    messages.MSG_CODE_PING_RESP: ('pong', None),
    messages.MSG_CODE_GET_SERVER_INFO_RESP: (
        'server_info_resp',
        pb.RpbGetServerInfoResp,
    ),
    messages.MSG_CODE_GET_RESP: ('get_resp', kv.RpbGetResp),
    messages.MSG_CODE_PUT_RESP: ('put_resp', kv.RpbPutResp),
    messages.MSG_CODE_DEL_RESP: ('delete_resp', None),
    messages.MSG_CODE_INDEX_RESP: ('index_resp', kv.RpbIndexResp),
    messages.MSG_CODE_GET_BUCKET_RESP: (
        'get_bucket_resp',
        pb.RpbGetBucketResp,
    ),
}
#: A request refers to these fields of an earlier answer by its step number.
_REFERENCES = {
    'vclock': 'vclock',
    'if_modified': 'vclock',
    'continuation': 'continuation',
}


def _fill(message, fields):
    """Set the fields of a request from their recorded form."""
    for name, value in fields.items():
        if isinstance(value, dict):
            _fill(getattr(message, name), value)
        elif isinstance(value, list):
            for item in value:
                _fill(getattr(message, name).add(), item)
        elif name in ('r', 'pr', 'w', 'dw', 'pw'):
            setattr(message, name, _QUORUMS.get(value, value))
        elif isinstance(value, str):
            setattr(message, name, value.encode('latin-1'))
        else:
            setattr(message, name, value)


def _recorded_form(value):
    """Convert an answer, or one of its fields, to the recordings' form."""
    if isinstance(value, bytes):
        return value.decode('latin-1')
    if isinstance(value, int):
        return value
    if not hasattr(value, 'ListFields'):
        return [_recorded_form(item) for item in value]
    return {
        field.name: _recorded_form(item)
        for field, item in value.ListFields()
        if field.name != 'last_mod'
    }


def _comparable(request, answer, fields):
    """Remove the details of an answer that differ between real runs."""
    fields = {
        name: True if name in _REFERENCES else value
        for name, value in fields.items()
        if name != 'node'
    }
    if len(fields.get('content', ())) > 12:
        fields['siblings'] = len(fields.pop('content'))
    unordered = ['content']
    if 'max_results' not in request:
        unordered += ['keys', 'results']
    for name in fields.keys() & unordered:
        fields[name] = sorted(
            fields[name], key=lambda item: json.dumps(item, sort_keys=True)
        )
    if answer == 'error':  # without an Erlang stack trace
        fields['errmsg'] = re.sub(r':\[\{.*', '', fields['errmsg'])
    return answer, fields


def _exchange(address, operation, fields):
    """Send one request; return the kind and the fields of the answer."""
    code, kind = _REQUESTS[operation]
    body = b''
    if kind is not None:
        request = kind()
        _fill(request, fields)
        body = request.SerializeToString()
    with (
        socket.create_connection(address) as connection,
        connection.makefile('rb') as stream,
    ):
        connection.sendall(struct.pack('!IB', 1 + len(body), code) + body)
        length, code = struct.unpack('!IB', stream.read(5))
        body = stream.read(length - 1)
    name, kind = _ANSWERS[code]
    if kind is None:
        return name, {}
    answer = kind()
    answer.ParseFromString(body)
    return name, _recorded_form(answer)


def _key(ring, scene, name):
    """Return a key with as many failed primaries as the recorded key had."""
    if name not in scene.get('keys', ()):
        return name
    for number in itertools.count():
        key = f'{name}-{number}'
        owners = ring.owners((scene['type'].encode(), _BUCKET, key.encode()))
        away = sum(node + 1 in scene['away'] for _, node in owners)
        if away == scene['keys'][name]['owners_away']:
            return key


def differences(cluster, scene):
    """Replay a scene on a fresh five-node cluster.

    :returns: (recorded answer, simulator's answer) by step number, for the
        steps at which they differ
    """
    answers, differing = {}, {}
    for number, step in enumerate(scene['steps']):
        if 'sleep' in step:
            cluster.ring.advance(step['sleep'])
            continue
        if 'fault' in step:
            away = scene['away'] if step['fault'] == 'begins' else ()
            setattr(cluster.ring, scene['fault'], {node - 1 for node in away})
            continue
        request = {'bucket': _BUCKET, 'type': scene['type'], **step['request']}
        for name, source in _REFERENCES.items():
            if isinstance(request.get(name), int):
                request[name] = answers[request[name]].get(source, '')
        if 'key' in request:
            request['key'] = _key(cluster.ring, scene, request['key'])
        answer, answers[number] = _exchange(
            cluster.address(step.get('node', 1) - 1), step['op'], request
        )
        recorded = _comparable(request, step['answer'], step['fields'])
        replayed = _comparable(request, answer, answers[number])
        if recorded != replayed:
            differing[number] = recorded, replayed
    return differing
