--- Reads the body of an answer for upstream/client.lua.
local content_length = require("headgate.upstream.answer_head").content_length

local concat, find, lower = table.concat, string.find, string.lower
local match, sub = string.match, string.sub

local _M = {}

--- @tparam function more gives further bytes, or nil
-- @treturn table line() and bytes(n) give nil if the input ends too early; left() counts the rest
local function new_input(text, more)
    local at, input = 1, {}
    local function fill()
        local piece = more()
        if piece then
            text, at = sub(text, at) .. piece, 1
        end
        return piece
    end
    function input.left()
        return #text - at + 1
    end
    function input.bytes(n)
        while input.left() < n do
            if not fill() then
                return nil
            end
        end
        at = at + n
        return sub(text, at - n, at - 1)
    end
    function input.line()
        repeat
            local stop = find(text, "\r\n", at, true)
            if stop then
                return sub(input.bytes(stop - at + 2), 1, -3)
            end
        until not fill()
        return nil
    end
    return input
end

local function chunked(input, trailers)
    local pieces = {}
    while true do
        local size = tonumber(match(input.line() or "", "^%x+") or "", 16)
        if size == 0 then
            break
        end
        local piece = size and input.bytes(size)
        if not piece or input.line() ~= "" then
            return nil
        end
        pieces[#pieces + 1] = piece
    end
    for line in input.line do
        local name, value = match(line, "^([^:]+):%s*(.*)")
        if not name then
            return line == "" and concat(pieces) or nil
        end
        trailers[lower(name)] = value
    end
end

--- Set answer.trailers, and answer.body unless it is too long or broken.
-- @tparam string text what was read with the head
-- @tparam function receive gives further bytes, or nil and an error
-- @tparam number most bytes, with their framing
-- @treturn boolean the answer has ended, and nothing follows it
function _M.read(answer, text, receive, most)
    local read, err = #text, nil
    local input = new_input(text, function()
        local piece
        if read <= most then
            piece, err = receive()
            read = read + #(piece or "")
        end
        return piece
    end)
    local length = content_length(answer)
    answer.trailers = {}
    if answer.headers["transfer-encoding"] then
        answer.body = chunked(input, answer.trailers)
    elseif length then
        answer.body = input.bytes(length)
    else
        input.bytes(math.huge)
        answer.body = err == "closed" and input.bytes(input.left()) or nil
        return false
    end
    return answer.body ~= nil and input.left() == 0
end

return _M
