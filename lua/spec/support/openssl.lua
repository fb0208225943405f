--- Loads OpenSSL's libcrypto globally, so that specs find its functions in ffi.C, just as inside nginx.
-- The module returns the library handle, because LuaJIT would unload the library if the handle were garbage-collected.
return require("ffi").load("libcrypto.so.3", true)
