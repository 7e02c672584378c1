"""Auth callout: let an external service decide a login (`docs/design/identity.md#auth-callout`).

- `delegation`: which logins the service decides in configuration mode.
- `subjects`, `request`: the signed request.
- `response`: checks the reply and gives the final result.
- `users`: the user that a reply grants, and its reauthorization after a reload.

`natsfleet.router.system.callout_requests` sends the requests and waits for the replies.
"""
