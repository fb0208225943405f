-- Uses all of the stable interface; interface.test.yaml pins what each part does. Plugins in the
-- field rely on that: add cases, and change none.
local steps = {}

function steps.read(r)
    r:respond(200, table.concat({
        r.method, r.scheme, r.host:match("%.test$"), r.path, r.query, r.client, #r.id,
        r.policy:match("/.*"), tostring(r.status), type(r.duration), tostring(r.claims),
        r:header("X-a"), tostring(r:header("x-none")), r:headers()["x-a"], r:arg("q"),
        "[" .. r:arg("flag") .. "]", r:cookie("id"), (r:body()),
    }, " "), { ["Content-Type"] = "text/x-test" })
    error("not reached")
end

function steps.library(r)
    r:respond(200, table.concat({
        json.encode({ json.decode('{"a": null}').a == json.null }), tostring((json.decode("NaN"))),
        base64.encode("a?"), base64.decode("YT8="), url.encode("a b/"), url.decode("a%20b"),
        crypto.sha256("abc"):sub(1, 8), crypto.hmac_sha256("key", "abc"):sub(1, 8),
        tostring(crypto.equal("a", "a")), os.date("!%Y", 0),
    }, " "))
end

function steps.change(r)
    r:set_header("X-Org", r.claims.org.name)
    r:set_header("X-Drop", nil)
    r:set_header("X-Line", "a\r\nX-Evil: 1")
    r:set_path("/new path")
    r:set_query("a=1")
end

function steps.call(r, config)
    local answer = assert(r:call(config.url,
        { path = "/check", query = "b=2", body = "hi", headers = { ["X-Key"] = config.key } }))
    r:respond(answer.status, answer.headers["x-a"] .. answer.body)
end

function steps.call_in_callback(r, config)
    ("x"):gsub("x", function() r:call(config.url) end)
end

function steps.count(r)
    r:count("n", 2, 60)
    r:respond(200, r:count("n") .. " " .. r:count(("long"):rep(50), 1, 60) .. " " .. r:count("m"))
end

function steps.redirect(r) r:respond(302, nil, { Location = "https://example.test/" }) end
function steps.late(r) r:respond(408) end
function steps.loop() while true do pcall(error) end end

local function fail_in(hook, config)
    if config.step == "fail_in_" .. hook then
        error("on purpose")
    end
end

return {
    schema = {
        step = { type = "string", required = true },
        url = { type = "url" },
        key = { type = "secret" },
    },

    access = function(r, config)
        r.ctx.pieces = {}
        fail_in("access", config)
        if steps[config.step] then
            steps[config.step](r, config)
        end
    end,

    header = function(r, config)
        fail_in("header", config)
        if config.step == "response" then
            r:set_response_header("X-Was", r.status .. " " .. r:response_header("x-old"))
            r:set_response_header("X-Old", nil)
            r:add_response_header("X-Many", "1")
            r:add_response_header("X-Many", 2)
            r:set_status(202)
        elseif config.step ~= "fail_in_body" then
            r:skip_body()
        end
    end,

    body = function(r, config, piece, last)
        fail_in("body", config)
        table.insert(r.ctx.pieces, piece)
        return last and table.concat(r.ctx.pieces):upper() or ""
    end,

    log = function(r, config)
        fail_in("log", config)
        if config.step == "response" then
            r:log("info", "sent " .. r.status)
        end
    end,
}
