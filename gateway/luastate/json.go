package luastate

import (
	"maps"
	"slices"
	"strconv"

	"headgate/gateway/filter"
)

// encodeBody starts with a buffer that most bodies fit into.
func encodeBody(value any) []byte { return filter.Append(make([]byte, 0, 256), value) }

// sortedKeys allocates once, unlike slices.Sorted, which matters with thousands of hosts.
func sortedKeys[K ~string, V any](m map[K]V) []K {
	keys := slices.AppendSeq(make([]K, 0, len(m)), maps.Keys(m))
	slices.Sort(keys)
	return keys
}

// jsonWriter writes JSON whose field names are not known in advance. Unlike encoding/json, it preserves bytes that are not valid UTF-8,
// because the proxy compares paths byte by byte.
type jsonWriter struct {
	buf []byte
}

func (j *jsonWriter) object(fields func()) {
	j.buf = append(j.buf, '{')
	fields()
	j.buf = append(j.buf, '}')
}

func (j *jsonWriter) field(name string) *jsonWriter {
	if j.buf[len(j.buf)-1] != '{' {
		j.buf = append(j.buf, ',')
	}
	j.text(name)
	j.buf = append(j.buf, ':')
	return j
}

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

func (j *jsonWriter) number(n int64) { j.buf = strconv.AppendInt(j.buf, n, 10) }

func (j *jsonWriter) text(s string) { j.buf = filter.AppendText(j.buf, s) }
