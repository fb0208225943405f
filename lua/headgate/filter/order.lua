-- Code generated from gateway/filter/all by go generate. DO NOT EDIT.
--- The filters, in the order in which each of their hooks is called. docs/internals/pdk.md
-- describes the fields.
return {
    { name = "response_rewrite", module = "responserewrite.handler", skippable = true },
    { name = "client_certificate", module = "clientcertificate.handler", check = true,
        ignored = { "errorPage", "pass" } },
    { name = "new_trace", module = "newtrace.handler", skippable = true },
    { name = "cors", module = "cors.handler", skippable = true },
    { name = "rules", module = "snippet.handler", check = true },
    { name = "redirect", module = "redirect.handler" },
    { name = "limits", module = "ratelimit.handler", check = true, skippable = true,
        ignored = { "zone", "rateStatus", "inFlightStatus" } },
    { name = "auth", module = "basicauth.handler", check = true,
        ignored = { "realm", "namespace" } },
    { name = "ext_authz", module = "forwardauth.ext_authz", check = true,
        ignored = { "path", "profile" } },
    { name = "canary", module = "canary.handler", skippable = true },
    { name = "inspection", module = "inspection.handler", check = true, skippable = true },
    { name = "mirror", module = "mirror.handler", skippable = true },
    { name = "error_pages", module = "errorpages.handler", skippable = true },
    { name = "rewrite", module = "rewrite.handler" },
    { name = "request_headers", module = "headers.request", skippable = true },
    { name = "response_headers", module = "headers.response", skippable = true },
    { name = "delivery", module = "delivery.handler" },
}
