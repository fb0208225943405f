--- Puts the functions of OpenSSL into ffi.C, where they are in nginx. The result must stay alive.
return require("ffi").load("libcrypto.so.3", true)
