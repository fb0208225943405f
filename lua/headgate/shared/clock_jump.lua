--- The number of seconds that callers add to the TTL of a key in a shared dict, to protect the key from clock jumps.
--
-- nginx measures TTLs by the wall clock, so a forward jump would expire keys early. Important values therefore contain their real
-- expiry time by the monotonic clock, and readers check that time. With the extra day, a key survives a jump of up to a day,
-- and nginx still removes old keys eventually.
return 86400
