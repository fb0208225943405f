package proxymetrics

import (
	"io"
	"strconv"
	"strings"
)

const flushBytes = 32 << 10

// Writer writes samples in Prometheus's text format. It ignores write errors, which only mean that the scraper has disconnected.
type Writer struct {
	out     io.Writer
	buffer  []byte
	heading string // the HELP and TYPE lines, held back until the family's first sample
}

// NewWriter returns a Writer. The caller must call Flush at the end.
func NewWriter(out io.Writer) *Writer {
	return &Writer{out: out, buffer: make([]byte, 0, 2*flushBytes)}
}

// Family starts a family of metrics. It appears in the output only if a sample follows.
func (w *Writer) Family(name, kind, help string) {
	w.heading = "# HELP " + name + " " + help + "\n# TYPE " + name + " " + kind + "\n"
}

// Sample writes one line. The pieces of the labels are joined as they are, so they must include their commas.
func (w *Writer) Sample(name string, value float64, labels ...string) {
	text := append(w.buffer, w.heading...)
	w.heading = ""
	text = append(text, name...)
	text = append(text, '{')
	for _, piece := range labels {
		text = append(text, piece...)
	}
	text = append(text, "} "...)
	text = appendNumber(text, value)
	w.buffer = append(text, '\n')
	if len(w.buffer) >= flushBytes {
		w.Flush()
	}
}

// Buckets are four fifths of a scrape, so the text that their lines share is put together only once.
func (w *Writer) writeBuckets(name string, h *histogram, labels RouteLabels) {
	text := append(w.buffer, w.heading...)
	w.heading = ""
	start := len(text)
	for _, piece := range [...]string{name, "{", labels.BeforeMethod, labels.BeforeReason, labels.BeforeStatus, `,le="`} {
		text = append(text, piece...)
	}
	shared := text[start:]
	var cumulative float64
	for i, bound := range bucketBounds() {
		cumulative += h.buckets[i]
		if isLong := i >= shortBuckets && i != unboundedBucket; isLong && h.omitsLongBuckets {
			continue
		}
		if i > 0 {
			text = append(text, shared...)
		}
		text = append(append(text, bound...), `"} `...)
		text = append(appendNumber(text, cumulative), '\n')
	}
	w.buffer = text
	if len(w.buffer) >= flushBytes {
		w.Flush()
	}
}

func (w *Writer) Flush() {
	_, _ = w.out.Write(w.buffer)
	w.buffer = w.buffer[:0]
}

// Integers have a fast path, because nearly all values are integers.
func appendNumber(text []byte, value float64) []byte {
	if whole := int64(value); float64(whole) == value {
		return strconv.AppendInt(text, whole, 10)
	}
	return strconv.AppendFloat(text, value, 'g', -1, 64)
}

// Label returns a text like host="shop.test", with the value escaped.
func Label(name, value string) string { return name + `="` + escapeLabelValue(value) + `"` }

func escapeLabelValue(value string) string {
	value = strings.ReplaceAll(value, `\`, `\\`)
	value = strings.ReplaceAll(value, `"`, `\"`)
	return strings.ReplaceAll(value, "\n", `\n`)
}
