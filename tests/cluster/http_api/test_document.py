"""schemathesis finds no server error, and no response outside the OpenAPI document."""

import hypothesis
import pytest
from hypothesis import strategies

from tests.kit.http_api import ApiClient

KNOWN = {
    "stream": "DOC",
    "consumer": "C",
    "bucket": "doc",
    "store": "doc",
    "subject": "DOC.a",
    "key": "a",
    "name": "a",
    "seq": 1,
}
"""Generated names rarely exist, so every other request gets these."""


@pytest.mark.parametrize("examples", [8, pytest.param(300, marks=pytest.mark.long)])
def test_generated_requests_get_documented_responses(server, examples):
    import schemathesis  # It takes a second to load.
    from schemathesis.checks import not_a_server_error
    from schemathesis.specs.openapi import checks

    with ApiClient(server) as api:
        api.create_stream("DOC", storage="memory")
        api.create_consumer("DOC", "C")
        api.create_bucket("doc", storage="memory")
        api.create_object_store("doc", storage="memory")
        api.post("subjects/DOC.a")
        api.put("kv/doc/a")
        api.put("objects/doc/a", content=b"content")
        schema = schemathesis.openapi.from_dict(api.get("openapi.json", auth=None).json())
    schema.validate()
    url = f"http://127.0.0.1:{server.port('http_api')}"
    wanted = [
        not_a_server_error,
        checks.status_code_conformance,
        checks.content_type_conformance,
        checks.response_headers_conformance,
        checks.response_schema_conformance,
    ]
    statuses = set()
    for result in schema.get_all_operations():
        operation = result.ok()
        has_wait = any(parameter.name == "wait" for parameter in operation.query)

        @hypothesis.settings(max_examples=examples, suppress_health_check=list(hypothesis.HealthCheck))
        @hypothesis.given(operation.as_strategy(), strategies.booleans())
        def check(has_wait, case, uses_known_names):
            if uses_known_names:
                case.path_parameters = {name: KNOWN.get(name, each) for name, each in case.path_parameters.items()}
            if has_wait:
                case.query = {**(case.query or {}), "wait": 0.01}
            response = case.call(base_url=url, auth=("app", "app"), proxies={"http": ""})
            case.validate_response(response, checks=wanted)
            statuses.add(response.status_code)

        check(has_wait)
    assert statuses >= {200, 204, 400, 404}
