// Package samples checks that today's code understands the messages and files of a released version.
//
// A sample is a file or a message that a released version has produced. It lies beside the code that decodes it, for example in
// vip/heartbeat/testdata/1.2. In a file of messages, each line has a label and one message as a quoted Go string, such as: request "{}".
// Where a format has not changed and is hard to provoke, a stored file is a symbolic link to an earlier sample, and a message is a copy.
//
// Never regenerate or edit the samples, because hosts that run the release send exactly these bytes.
package samples

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
)

// File returns the content of a sample.
func File(t testing.TB, path string) []byte {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return content
}

// Messages returns the messages of a file that have the given label.
func Messages(t testing.TB, path, label string) [][]byte {
	t.Helper()
	var messages [][]byte
	for line := range strings.Lines(string(File(t, path))) {
		quoted, found := strings.CutPrefix(strings.TrimSpace(line), label+" ")
		if !found {
			continue
		}
		message, err := strconv.Unquote(quoted)
		if err != nil {
			t.Fatalf("%s: %s: %v", path, label, err)
		}
		messages = append(messages, []byte(message))
	}
	if len(messages) == 0 {
		t.Fatalf("%s has no message with the label %q", path, label)
	}
	return messages
}

// DecodeExchanges calls Decode for all messages of a file that are labelled "request" or "response".
func DecodeExchanges[Request, Response any](t testing.TB, path string) {
	t.Helper()
	DecodeMessages[Request](t, path, "request")
	DecodeMessages[Response](t, path, "response")
}

// DecodeMessages calls Decode for all messages of a file that have the given label.
func DecodeMessages[T any](t testing.TB, path, label string) {
	t.Helper()
	for _, message := range Messages(t, path, label) {
		Decode[T](t, message)
	}
}

// DecodeLines calls Decode for each line of a sample in the JSON Lines format.
func DecodeLines[T any](t testing.TB, sample []byte) {
	t.Helper()
	for line := range bytes.Lines(sample) {
		Decode[T](t, line)
	}
}

// Decode decodes the JSON value at the start of a sample, and checks that encoding the result brings back every value of the sample.
// So the test fails if a field of T was renamed or removed, but not if one was added.
func Decode[T any](t testing.TB, sample []byte) T {
	t.Helper()
	decoded := decodeFirstValue[T](t, sample)
	encoded, err := json.Marshal(&decoded)
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range lostValues("", decodeFirstValue[any](t, sample), decodeFirstValue[any](t, encoded)) {
		t.Errorf("%T loses or changes %s of the sample", decoded, path)
	}
	return decoded
}

func decodeFirstValue[T any](t testing.TB, text []byte) T {
	t.Helper()
	var value T
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if err := decoder.Decode(&value); err != nil {
		t.Fatalf("decode %T: %v", value, err)
	}
	return value
}

// lostValues returns the paths, such as ".record.order[1]", of the values in sample that are missing or different in got.
func lostValues(path string, sample, got any) []string {
	var lost []string
	switch want := sample.(type) {
	case map[string]any:
		fields, _ := got.(map[string]any)
		for name, value := range want {
			if field, found := fields[name]; found {
				lost = append(lost, lostValues(path+"."+name, value, field)...)
			} else {
				lost = append(lost, path+"."+name)
			}
		}
	case []any:
		items, _ := got.([]any)
		if len(items) != len(want) {
			return []string{path}
		}
		for i, value := range want {
			lost = append(lost, lostValues(fmt.Sprintf("%s[%d]", path, i), value, items[i])...)
		}
	default:
		if got != want {
			return []string{path}
		}
	}
	return lost
}
