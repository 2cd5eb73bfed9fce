# SPDX-License-Identifier: Apache-2.0
"""The formats that the code declares, and a sample of each RPC message."""

import ast
import pkgutil
import re
from pathlib import Path

import msgspec
from msgspec import inspect

import glance_geo
from glance_geo.db import backends
from glance_geo.replication.rpc import framing, local_messages, messages

_MARKER = re.compile(r'(.*_)?(VERSION|MAGIC|FORMAT)')


def version_markers():
    """Return the literal constants named *VERSION, *MAGIC or *FORMAT."""
    root, markers = Path(glance_geo.__file__).parent, {}
    for path in sorted(root.rglob('*.py')):
        source = path.read_text()
        if not re.search('VERSION|MAGIC|FORMAT', source):
            continue
        for statement in ast.parse(source).body:
            match statement:
                case ast.Assign(
                    [ast.Name(name)], ast.Constant(value)
                ) | ast.AnnAssign(ast.Name(name), _, ast.Constant(value)) if (
                    _MARKER.fullmatch(name)
                ):
                    markers[f'{path.relative_to(root)}:{name}'] = repr(value)
    return markers


def persistent_backends():
    """Return the names of the metadata backends that store data."""
    modules = pkgutil.iter_modules(backends.__path__)
    others = {'memory', 'schema_version', 'server_url'}
    return {module.name for module in modules} - others


def peer_messages():
    """Return the message classes of the peer protocol, by name."""
    return {
        name: kind
        for name, kind in vars(messages).items()
        if isinstance(kind, type) and issubclass(kind, messages.Message)
    }


def local_message_types():
    """Return the request and response types of the agent's socket."""
    return {
        f'{path} {part}': getattr(route, part)
        for path, route in local_messages.LOCAL_ROUTES.items()
        for part in ('request', 'response')
    }


def _sample(info):
    match info:
        case inspect.UnionType():
            return _sample(
                next(t for t in info.types if t != inspect.NoneType())
            )
        case inspect.NamedTupleType() | inspect.StructType(array_like=True):
            return [_sample(field.type) for field in info.fields]
        case inspect.StructType() | inspect.DataclassType():
            return {
                field.encode_name: field.default is not True
                and _sample(field.type)
                for field in info.fields
            }
        case inspect.CollectionType():
            return [_sample(info.item_type)] * 2
        case inspect.TupleType():
            return [_sample(item) for item in info.item_types]
        case inspect.DictType():
            return {_sample(info.key_type): _sample(info.value_type)}
        case inspect.LiteralType():
            return info.values[0]
        case inspect.EnumType():
            return next(iter(info.cls)).value
        case inspect.BytesType():
            return b'b' * (info.min_length or 1)
        case inspect.IntType() | inspect.FloatType():
            return (info.ge or 0) + 2
        case inspect.BoolType():
            return True
        case inspect.StrType() | inspect.AnyType():
            return 'a'
    raise NotImplementedError(f'add a sample value for {info}')


def sample(kind):
    """Return a message in which every field is set."""
    return messages.convert(_sample(inspect.type_info(kind)), kind, 'a sample')


def defaults(kind):
    """Return the values that a receiver assumes for omitted fields."""
    return {
        field.encode_name: repr(
            field.default
            if field.default_factory is msgspec.NODEFAULT
            else field.default_factory()
        )
        for field in msgspec.structs.fields(kind)
        if not field.required
    }


def encode_local(message):
    """Encode a message for the agent's socket."""
    return framing.pack(local_messages.to_wire(message))
