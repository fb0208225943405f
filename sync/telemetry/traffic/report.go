package traffic

import (
	"encoding/binary"
	"errors"
	"math"
)

// overflowLabel is the label of a record that sums up all routes. An nginx worker sends it instead of one record per route while its report
// queue is nearly full.
const overflowLabel = "\x01"

// recordBytes is the size of the struct headgate_traffic in traffic.lua. It consists of 32-bit words: the Unix time, the length of the
// route's label, the numbers of requests, client errors and server errors, the bytes received and sent (as floats), and the buckets of
// the duration histogram. In a report, the label follows the struct.
const recordBytes = 4 * (7 + Buckets)

var errTruncatedReport = errors.New("the proxy's report of its traffic ends within a record")

// decodeReport parses the proxy's binary traffic report, and calls visit for every record. The arguments of visit are valid only during
// that call.
func decodeReport(report []byte, visit func(second uint32, label []byte, c *counts)) error {
	var c counts
	word := func(i int) uint32 { return binary.NativeEndian.Uint32(report[4*i:]) }
	for len(report) > 0 {
		if len(report) < recordBytes || len(report)-recordBytes < int(word(1)) { // word 1 is the length of the label
			return errTruncatedReport
		}
		c.Requests, c.ClientErrors, c.Errors = word(2), word(3), word(4)
		c.Received, c.Sent = math.Float32frombits(word(5)), math.Float32frombits(word(6))
		for i := range c.Durations {
			c.Durations[i] = word(7 + i)
		}
		end := recordBytes + int(word(1))
		visit(word(0), report[recordBytes:end], &c)
		report = report[end:]
	}
	return nil
}
