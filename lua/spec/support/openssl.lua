--- Loads OpenSSL's libcrypto globally, so that specs find its functions in ffi.C, just as inside nginx.
-- The module returns the library handle, because LuaJIT would unload the library if the handle were garbage-collected.
-- No spec may call ffi.load for libcrypto itself. Busted 2.2 (Debian 13) caches the first result by the library's name, so a load without
-- the "global" flag would hide the functions from all later specs.
return require("ffi").load("libcrypto.so.3", true)
