package traffic

import (
	"encoding/binary"
	"errors"
	"math"
)

// overflowLabel is the label of a record that sums up all routes. An nginx worker sends it instead of one record per route while its report
// queue is nearly full.
const overflowLabel = "\x01"

// A report is a sequence of records, each with the traffic of one route in one second. A record consists of the struct Record
// of traffic.lua, followed by the label that identifies the route. These are the indexes of the struct's 32-bit words.
const (
	wordUnixTime = iota
	wordLabelLength
	wordRequests
	wordClientErrors
	wordServerErrors
	wordAnswers       // positive if the route has been seen to work
	wordBytesReceived // a float32
	wordBytesSent     // a float32
	wordFirstBucket   // the start of the histogram of request durations, which has a word for each bucket
)

const bytesPerWord = 4

// recordBytes is the size of a record without its label.
const recordBytes = bytesPerWord * (wordFirstBucket + buckets)

var errTruncatedReport = errors.New("the proxy's traffic report is truncated")

// The arguments of visit are valid only during that call.
func decodeReport(report []byte, visit func(second uint32, label []byte, c *counts, hasAnswer bool)) error {
	var c counts
	word := func(i int) uint32 { return binary.NativeEndian.Uint32(report[bytesPerWord*i:]) }
	for len(report) > 0 {
		if len(report) < recordBytes || len(report)-recordBytes < int(word(wordLabelLength)) {
			return errTruncatedReport
		}
		c.Requests = word(wordRequests)
		c.ClientErrors = word(wordClientErrors)
		c.Errors = word(wordServerErrors)
		c.Received = math.Float32frombits(word(wordBytesReceived))
		c.Sent = math.Float32frombits(word(wordBytesSent))
		for i := range c.Durations {
			c.Durations[i] = word(wordFirstBucket + i)
		}
		end := recordBytes + int(word(wordLabelLength))
		visit(word(wordUnixTime), report[recordBytes:end], &c, word(wordAnswers) > 0)
		report = report[end:]
	}
	return nil
}
