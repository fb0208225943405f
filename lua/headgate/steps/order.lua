--- The kinds of steps, in the order in which each of their hooks is called. Every kind is a module
-- in this folder.
return {
    -- Checks of the connection.
    "client_certificate",

    -- Answers that need no backend.

    -- Limits and authentication.

    -- The choice of a backend, and copies of the request.
    "canary",

    -- Changes to requests and responses.
}
