package traffic

import (
	"encoding/binary"
	"errors"
	"math"
)

// overflowLabel is the label of a record that sums up all routes. An nginx worker sends it instead of one record per route while its report
// queue is nearly full.
const overflowLabel = "\x01"

// A report is a sequence of records, each with the traffic of one route in one second. A record consists of the struct headgate_traffic
// of traffic.lua, followed by the label that identifies the route. These are the indexes of the struct's 32-bit words.
const (
	wordUnixTime = iota
	wordLabelLength
	wordRequests
	wordClientErrors
	wordServerErrors
	wordBytesReceived // a float32
	wordBytesSent     // a float32
	wordFirstBucket   // the start of the histogram of request durations, which has basicBuckets words
)

const bytesPerWord = 4

// A record with requests of more than 30 s is followed by an empty one. Its label consists of longMark, a word for each long bucket, and
// the label of the route.
const (
	longMark        = '\x02'
	longPrefixBytes = 1 + bytesPerWord*longBuckets
)

// An empty record with this label precedes a route whose only responses below 500 are the proxy's own permanent redirects.
const redirectsLabel = "\x03"

// recordBytes is the size of a record without its label.
const recordBytes = bytesPerWord * (wordFirstBucket + basicBuckets)

var errTruncatedReport = errors.New("the proxy's traffic report is truncated")

// The arguments of visit are valid only during that call. hasSuccess is set if a response was neither a 5xx nor such a redirect.
func decodeReport(report []byte, visit func(second uint32, label []byte, c *counts, hasSuccess bool)) error {
	var c counts
	hasOnlyRedirects := false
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
		label := report[recordBytes:end]
		c.LongDurations = longCounts{}
		if len(label) >= longPrefixBytes && label[0] == longMark {
			for i := range c.LongDurations {
				c.LongDurations[i] = binary.NativeEndian.Uint32(label[1+bytesPerWord*i:])
			}
			label = label[longPrefixBytes:]
		}
		isMark := string(label) == redirectsLabel
		if !isMark {
			visit(word(wordUnixTime), label, &c, c.Requests > c.Errors && !hasOnlyRedirects)
		}
		hasOnlyRedirects = isMark
		report = report[end:]
	}
	return nil
}
