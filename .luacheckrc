-- Lua as nginx runs it: LuaJIT plus the `ngx` table. The specs run under busted.
std = "ngx_lua"
max_line_length = 140
files["lua/spec"] = { std = "luajit+busted" }
-- A dry run of a snippet executes these, and must not change the real request.
for _, name in ipairs({ "actions", "claims", "dry_run", "scopes", "variables" }) do
    files["lua/headgate/filter/snippet/" .. name .. ".lua"] =
        { std = "luajit", read_globals = { ngx = { fields = { "escape_uri" } } } }
end
files["lua/spec/support/filter.lua"] = { read_globals = { "ngx" } }
