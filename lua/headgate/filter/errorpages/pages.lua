--- Responds to errors with the static error pages of an EdgePolicy (errorpages.Pages in Go). A page has a name such as "404.html" or
-- "5xx.json". Error pages from a configuration snippet or from the annotation custom-http-errors take precedence.
local error_backend = require "headgate.filter.errorpages.handler"

local find, floor, gsub, lower = string.find, math.floor, string.gsub, string.lower

local _M = {}

local EMPTY = {}
local CONTENT_TYPES = { html = "text/html; charset=utf-8", json = "application/json" }
-- When nginx replaces a backend's response, it drops all headers except WWW-Authenticate. These headers are restored from variables.
local RESTORED_HEADERS = { ["Retry-After"] = "upstream_http_retry_after", Allow = "upstream_http_allow" }

local function index_by_name(decoded)
    local pages = {}
    for _, page in ipairs(decoded.pages) do
        pages[page.name] = page.text
    end
    return pages
end

local function preferred_formats(accept)
    accept = lower(accept or "")
    local json_position = find(accept, "json", 1, true) or math.huge
    local html_position = find(accept, "html", 1, true) or math.huge
    if json_position < html_position then
        return "json", "html"
    end
    return "html", "json"
end

local function find_page(pages, status, format)
    return pages[status .. "." .. format] or pages[floor(status / 100) .. "xx." .. format]
end

local function merge_statuses(conf, others)
    local all = conf.merged_statuses[others]
    if not all then
        all = error_backend.statuses(conf.statuses)
        for status in pairs(others) do
            all[status] = true
        end
        conf.merged_statuses[others] = all
    end
    return all
end

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local page_sets = pdk.setting(index_by_name)
    local hooks = { header = error_backend.correct_status }

    function hooks.build(conf)
        conf.merged_statuses = setmetatable({}, { __mode = "k" })
    end

    function hooks.first(conf, r)
        r.intercepts = merge_statuses(conf, r.intercepts or EMPTY)
        -- Look up the pages now, because a configuration update may replace them while the request waits for the backend.
        r.pages = page_sets:get(conf.pages, r.stamp)
        if r.explaining then
            r:note("policy " .. conf.policy .. ": error responses use the error pages of this policy")
        end
    end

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
        if r.forwarded then
            for name, variable in pairs(RESTORED_HEADERS) do
                ngx.header[name] = get(variable) or ngx.header[name]
            end
        end
        r.response.add("Vary", "Accept")
        -- A client may choose the request ID, so drop it unless all its characters are harmless in HTML and in JSON.
        local id = (get("headgate_request_id") or ""):match("^[%w_.:-]*$") or ""
        page = gsub(page, "%${([%a_]+)}", { status = r.status, request_id = id })
        return r:respond(r.status, r.reason, page, CONTENT_TYPES[format])
    end

    return hooks
end

return _M
