--- Lets a filter override the Strict-Transport-Security header that nginx.conf adds after all Lua code has run.
--
-- nginx hides the backend's header from Lua. By $headgate_secure, it then adds headgate's own header ("1"), the backend's (""), or neither.
local _M = {}

local NAME = "strict-transport-security"
local OWN, NEITHER = "1", "0"

local function is_hsts(name)
    return #name == #NAME and name:lower() == NAME
end

--- Call this after setting or removing the response header `name`, so that nginx adds no second value.
function _M.on_replace(ngx, name)
    if is_hsts(name) then
        ngx.var.headgate_secure = NEITHER
    end
end

--- Call this after hiding the backend's header `name`. headgate's own header stays.
function _M.on_hide(ngx, name)
    if is_hsts(name) and ngx.var.headgate_secure ~= OWN then
        ngx.var.headgate_secure = NEITHER
    end
end

return _M
