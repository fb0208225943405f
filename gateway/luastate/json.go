package luastate

import (
	"maps"
	"slices"
	"strconv"

	"headgate/gateway/filter"
)

// jsonWriter writes JSON without reflection. Unlike encoding/json, it preserves bytes that are not valid UTF-8,
// because the proxy compares paths byte by byte.
type jsonWriter struct {
	buf []byte
}

// object writes a JSON object. The callback writes its fields.
func (j *jsonWriter) object(fields func()) {
	j.buf = append(j.buf, '{')
	fields()
	j.buf = append(j.buf, '}')
}

// field writes the name of a field in the current object. The caller must write the value next, as in j.field("a").text("b").
func (j *jsonWriter) field(name string) *jsonWriter {
	if j.buf[len(j.buf)-1] != '{' {
		j.buf = append(j.buf, ',')
	}
	j.text(name)
	j.buf = append(j.buf, ':')
	return j
}

// array writes a JSON array of n elements. It calls element with each index, to write that element.
func (j *jsonWriter) array(n int, element func(int)) {
	j.buf = append(j.buf, '[')
	for i := range n {
		if i > 0 {
			j.buf = append(j.buf, ',')
		}
		element(i)
	}
	j.buf = append(j.buf, ']')
}

func (j *jsonWriter) numbers(ns []int64) {
	j.array(len(ns), func(i int) { j.number(ns[i]) })
}

func (j *jsonWriter) number(n int64) { j.buf = strconv.AppendInt(j.buf, n, 10) }

func (j *jsonWriter) bool(b bool) { j.buf = strconv.AppendBool(j.buf, b) }

// trueField writes a field with the value true. Callers omit a field that is false.
func (j *jsonWriter) trueField(name string) { j.field(name).bool(true) }

// fieldIfPositive writes a numeric field, unless n is zero or negative.
func (j *jsonWriter) fieldIfPositive(name string, n int64) {
	if n > 0 {
		j.field(name).number(n)
	}
}

// fieldIfNotEmpty writes a string field, unless the string is empty.
func (j *jsonWriter) fieldIfNotEmpty(name, text string) {
	if text != "" {
		j.field(name).text(text)
	}
}

// paths writes a field whose value maps paths to route numbers, sorted by path. It omits the field if m is empty.
func (j *jsonWriter) paths(name string, m map[string]int) {
	if len(m) == 0 {
		return
	}
	j.field(name).object(func() {
		for _, p := range slices.Sorted(maps.Keys(m)) {
			j.field(p).number(int64(m[p]))
		}
	})
}

// text writes s as a JSON string, with quotes and escapes.
func (j *jsonWriter) text(s string) { j.buf = filter.AppendText(j.buf, s) }
