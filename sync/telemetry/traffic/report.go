package traffic

import (
	"encoding/binary"
	"errors"
	"math"
)

// unnamed labels the sum that a worker reports instead of single routes while its queue is nearly full.
const unnamed = "\x01"

// recordBytes is the size of headgate_traffic in traffic.lua, which the label follows.
const recordBytes = 4 * (7 + Buckets)

var errCut = errors.New("the proxy's report of its traffic ends within a record")

// decode calls each for every record. The arguments are only valid during the call.
func decode(report []byte, each func(second uint32, label []byte, c *counts)) error {
	var c counts
	word := func(i int) uint32 { return binary.NativeEndian.Uint32(report[4*i:]) }
	for len(report) > 0 {
		if len(report) < recordBytes || len(report)-recordBytes < int(word(1)) {
			return errCut
		}
		c.Requests, c.ClientErrors, c.Errors = word(2), word(3), word(4)
		c.Received, c.Sent = math.Float32frombits(word(5)), math.Float32frombits(word(6))
		for i := range c.Durations {
			c.Durations[i] = word(7 + i)
		}
		end := recordBytes + int(word(1))
		each(word(0), report[recordBytes:end], &c)
		report = report[end:]
	}
	return nil
}
