# SPDX-License-Identifier: Apache-2.0
"""A client of /v2/geo that holds each answer against its schema."""

import jsonschema

from glance_geo.rest import routes
from glance_geo.rest.calls import PREFIX


def ask(client, line, body=None, status=200, **how):
    """Return the answer to a line like ``GET /sites``, or its error's message.

    :param client: of ``labs``
    """
    method, path = line.split()
    answer = client.http.request(method, PREFIX + path, json=body, **how)
    assert answer.status_code == status, (line, answer.text)
    assert answer.headers['OpenStack-API-Version'] == 'image-geo 1.0'
    found = answer.json()
    if status != 200:
        error = found['error']
        assert error['code'] == status
        assert error['request_id'] == answer.headers['x-openstack-request-id']
        return error['message']
    route, _ = routes.find(method, answer.url.path.rstrip('/'))
    jsonschema.Draft202012Validator(route.response).validate(found)
    return found


def listed(client, path, plural):
    """Return the items of all pages of a list."""
    found = []
    while path:
        page = ask(client, f'GET {path.removeprefix(PREFIX)}')
        found += page[plural]
        path = page['next']
    return found


def replicas(client, image):
    """Return site -> an image's replica there."""
    found = listed(client, f'/images/{image}/replicas', 'replicas')
    return {each['site']: each for each in found}


def states(client, image):
    """Return the states of an image's replicas, by the names of the sites."""
    return [each['state'] for each in replicas(client, image).values()]


def arrived(client, image, **body):
    return ask(client, f'POST /images/{image}/arrival', body)['arrived']
