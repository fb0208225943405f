--- The kinds of steps, in the order in which each of their hooks is called. Every kind is a module
-- in this folder.
return {
    -- First, so that it sees only the headers of the peer.
    "response_rewrite",

    -- Checks of the connection.
    "client_certificate",
    "new_trace",

    -- Answers that need no backend.
    "cors", "rules", "redirect",

    -- Limits and authentication.
    "limits",
    "auth", "ext_authz",

    -- The choice of a backend, and copies of the request.
    "canary",
    "inspection",
    "mirror",

    -- Changes to requests and responses.
    "error_pages", "rewrite", "request_headers", "response_headers",

    -- Last: it adds to the pool and the cookies that others have set.
    "delivery",
}
