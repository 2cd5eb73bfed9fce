# SPDX-License-Identifier: Apache-2.0
"""A client of /v2/geo that validates each response against its schema."""

import jsonschema

from glance_geo.rest import routes
from glance_geo.rest.calls import PREFIX


def ask(client, line, body=None, status=200, **how):
    """Send a request like ``GET /sites``; return its body or error message.

    :param client: a ``labs.Client``
    """
    method, path = line.split()
    response = client.http.request(method, PREFIX + path, json=body, **how)
    assert response.status_code == status, (line, response.text)
    assert response.headers['OpenStack-API-Version'] == 'image-geo 1.0'
    document = response.json()
    if status != 200:
        error = document['error']
        assert error['code'] == status
        assert (
            error['request_id'] == response.headers['x-openstack-request-id']
        )
        return error['message']
    route, _ = routes.find(method, response.url.path.rstrip('/'))
    jsonschema.Draft202012Validator(route.response).validate(document)
    return document


def listed(client, path, plural):
    """Return the items of all pages of a list."""
    items = []
    while path:
        page = ask(client, f'GET {path.removeprefix(PREFIX)}')
        items += page[plural]
        path = page['next']
    return items


def replicas(client, image):
    """Return site -> an image's replica there."""
    items = listed(client, f'/images/{image}/replicas', 'replicas')
    return {replica['site']: replica for replica in items}


def states(client, image):
    """Return the states of an image's replicas, by the names of the sites."""
    return [replica['state'] for replica in replicas(client, image).values()]


def arrived(client, image, **body):
    return ask(client, f'POST /images/{image}/arrival', body)['arrived']
