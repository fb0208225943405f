--- Responds to errors with the static error pages of an EdgePolicy (errorpages.Pages in Go). A page has a name such as "404.html" or
-- "5xx.json". Error pages from a configuration snippet or from the annotation custom-http-errors take precedence.
--
-- The hook `build` runs once per configuration (conf), `first` at the start of each request, and `error` when nginx looks for an
-- error page. docs/internals/pdk.md describes the hooks and the request object `r`.
local error_backend = require "headgate.filter.errorpages.handler"

local find, floor, gsub, lower = string.find, math.floor, string.gsub, string.lower

local _M = {}

local EMPTY = {}
local CONTENT_TYPES = { html = "text/html; charset=utf-8", json = "application/json" }
-- When nginx replaces a backend's response, it drops all headers except WWW-Authenticate. These headers are restored from variables.
local RESTORED_HEADERS = { ["Retry-After"] = "upstream_http_retry_after", Allow = "upstream_http_allow" }

-- Turn the list of pages that the headgate daemon has sent into a table from each page's name to its text.
local function index_by_name(decoded)
    local pages = {}
    for _, page in ipairs(decoded.pages) do
        pages[page.name] = page.text
    end
    return pages
end

--- Return both page formats, in the order in which the Accept header names them. HTML comes first by default.
local function preferred_formats(accept)
    accept = lower(accept or "")
    local json_position = find(accept, "json", 1, true) or math.huge
    local html_position = find(accept, "html", 1, true) or math.huge
    if json_position < html_position then
        return "json", "html"
    end
    return "html", "json"
end

-- Return the page for a status, such as "404.html", or else the page for its class, such as "4xx.html".
local function find_page(pages, status, format)
    return pages[status .. "." .. format] or pages[floor(status / 100) .. "xx." .. format]
end

--- Return the union of the pages' statuses and `others`, the statuses that other filters intercept. The result is cached.
local function merge_statuses(conf, others)
    local all = conf.merged_statuses[others]
    if not all then
        all = error_backend.statuses(conf.statuses) -- parses a list such as "404,503" into a set
        for status in pairs(others) do
            all[status] = true
        end
        conf.merged_statuses[others] = all
    end
    return all
end

function _M.new(pdk)
    local ngx, get = ngx, pdk.get -- get reads an nginx variable
    -- page_sets looks up the pages that the headgate daemon has pushed, by name and configuration version (r.stamp).
    local page_sets = pdk.setting(index_by_name)
    local hooks = { header = error_backend.correct_status } -- The hook `header` changes nginx's 502 to 504 if the cause was a timeout.

    function hooks.build(conf)
        conf.merged_statuses = setmetatable({}, { __mode = "k" }) -- the cache of merge_statuses, with weak keys
    end

    function hooks.first(conf, r)
        -- r.intercepts is the set of statuses that get an error page.
        r.intercepts = merge_statuses(conf, r.intercepts or EMPTY)
        -- Look up the pages now, because a configuration update may replace them while the request waits for the backend.
        r.pages = page_sets:get(conf.pages, r.stamp)
        if r.explaining then -- This is a dry run for `headgate explain`, and r:note() adds a line to its output.
            r:note("policy " .. conf.policy .. ": errors are answered with its pages")
        end
    end

    -- Send the page for r.status in the client's preferred format, or else in the other format. Return false if there is none.
    function hooks.error(conf, r)
        local pages = r.pages or page_sets:get(conf.pages, r.stamp) or EMPTY -- the error may come before the hook `first`
        local format, other = preferred_formats(get("http_accept"))
        local page = find_page(pages, r.status, format)
        if not page then
            format = other
            page = find_page(pages, r.status, format)
        end
        if not page then
            return false
        end
        if r.forwarded then -- the request went to a backend
            for name, variable in pairs(RESTORED_HEADERS) do
                ngx.header[name] = get(variable) or ngx.header[name]
            end
        end
        r.response.add("Vary", "Accept")
        -- A client may choose the request ID, so drop it unless all its characters are harmless in HTML and in JSON.
        local id = (get("headgate_request_id") or ""):match("^[%w_.:-]*$") or ""
        -- Fill in the placeholders ${status} and ${request_id}.
        page = gsub(page, "%${([%a_]+)}", { status = r.status, request_id = id })
        return r:respond(r.status, r.reason, page, CONTENT_TYPES[format])
    end

    return hooks
end

return _M
