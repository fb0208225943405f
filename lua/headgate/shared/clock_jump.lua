--- The seconds that are added to the TTL of a key in a shared dict. TTLs follow the wall clock,
-- which may jump. So a value that matters stores its real end by the monotonic clock, and readers
-- check that. The longer TTL survives a forward jump of up to a day, and still removes old keys.
return 86400
