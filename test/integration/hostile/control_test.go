package hostile

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/httpclient"
)

// callControl sends an arbitrary request to nginx's control socket, through which the daemon normally pushes routes and endpoints. It
// returns the status and body of the response.
func (p *standaloneProxy) callControl(method, target string, header map[string]string, body []byte) (int, string, error) {
	got := httpclient.Unix(p.Dir+"/control.sock").Do(p.t.Context(), httpclient.Request{
		Method: method, URL: "http://control" + target, Header: httpclient.HeaderLines(header), Body: string(body),
	})
	return got.Status, got.Body, got.Err
}

// pushSingleRoute pushes a valid configuration that routes one.test to the address.
func (p *standaloneProxy) pushSingleRoute(address string) {
	p.t.Helper()
	p.push(&model.Model{
		Upstreams: sorted.Of(&model.Upstream{ID: "a/b/80", Peers: []model.Peer{{Address: netip.MustParseAddrPort(address), Weight: 1}}}),
		Hosts: []*model.Host{{Name: "one.test", Routes: []*model.Route{{
			Match:    model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: "/"}},
			Backends: []model.Backend{{Upstream: "a/b/80", Weight: 1}}, Retry: model.Retry{Tries: 1},
		}}}},
	})
}

// The control socket must reject incomplete or invalid pushes, and nginx must keep serving the previous configuration.
// A push is a sequence of binary records (operation, key, value):
//   - 'B' stores a body under its hash.
//   - 'P' points a name, such as "host/one.test", to a hash.
//   - 'R' commits the push with its revision number.
//   - 'D' deletes a pointer.
//
// On the wire, a record has one byte for the operation, a 16-bit key length, a 32-bit value length, the key and the value.
// For example, "B\x00\x01\x00\x20\x00\x00x" has the key "x", and announces a value of 2 MiB.
func TestHostileControl(t *testing.T) {
	t.Parallel()
	p := startProxy(t)                                 // nginx without the daemon, so this test is the only client of the control socket
	p.pushSingleRoute(startBackend(t, "echo").address) // p.get reports a response of this backend as "200 echo"
	record := func(op luastate.Op, key, value string) []byte {
		return luastate.AppendRecord(nil, luastate.Record{Op: op, Key: key, Value: []byte(value)})
	}
	hash := luastate.Hash([]byte("{}"))
	// pushHeaders returns the headers of a valid push of revision 99. overrides are alternating header names and values.
	// Pusher identifies the daemon process. Base is the revision that nginx must currently have, or "*" for any revision.
	// The optional header X-Headgate-Part, "k/n", numbers the requests of a push that is split into several parts.
	pushHeaders := func(overrides ...string) map[string]string {
		h := map[string]string{"X-Headgate-Schema": "1", "X-Headgate-Pusher": "x", "X-Headgate-Revision": "99", "X-Headgate-Base": "*"}
		for i := 0; i+1 < len(overrides); i += 2 {
			h[overrides[i]] = overrides[i+1]
		}
		return h
	}
	put := func(header map[string]string, parts ...[]byte) (int, string, error) {
		return p.callControl(http.MethodPut, "/v1/state", header, bytes.Join(parts, nil))
	}
	// Some cases use the keys "boot" and "body/x". They try to change data other than pointers: "boot" holds the ID of nginx's shared memory.
	// The key "schema" announces the version of the data format, which must be 1.
	for name, c := range map[string]struct {
		header map[string]string
		body   []byte
	}{
		"no headers":                  {nil, record('R', "", "99")},
		"no records":                  {pushHeaders(), nil},
		"garbage":                     {pushHeaders(), []byte("\x00\x01\x02evil")},
		"half a record":               {pushHeaders(), []byte("B\x00\x20\x00\x00")},
		"a length beyond the end":     {pushHeaders(), []byte("B\xff\xff\xff\xff\xff\xffabc")},
		"an unknown operation":        {pushHeaders(), record('Z', "a", "b")},
		"no commit":                   {pushHeaders(), record('B', hash, "{}")},
		"two commits":                 {pushHeaders(), append(record('R', "", "99"), record('R', "", "99")...)},
		"another commit":              {pushHeaders(), record('R', "", "98")},
		"a commit that is no number":  {pushHeaders(), record('R', "", "99evil")},
		"a pointer to nothing":        {pushHeaders(), append(record('P', "host/one.test", strings.Repeat("0", 32)), record('R', "", "99")...)},
		"a pointer of another kind":   {pushHeaders(), append(record('P', "boot", hash), record('R', "", "99")...)},
		"a pointer into the bodies":   {pushHeaders(), append(record('P', "body/x", hash), record('R', "", "99")...)},
		"a body that is not a hash":   {pushHeaders(), append(record('B', "host/one.test", "{}"), record('R', "", "99")...)},
		"a delete before the commit":  {pushHeaders(), append(record('D', "host/one.test", ""), record('R', "", "99")...)},
		"a delete of what is ours":    {pushHeaders("X-Headgate-Revision", "97"), append(record('R', "", "98"), record('D', "boot", "")...)},
		"schema of tomorrow":          {pushHeaders("X-Headgate-Schema", "2"), record('R', "", "99")},
		"schema in a record":          {pushHeaders(), append(record('B', "schema", "2"), record('R', "", "99")...)},
		"a revision in the past":      {pushHeaders("X-Headgate-Revision", "1"), record('R', "", "1")},
		"a revision beyond numbers":   {pushHeaders("X-Headgate-Revision", strings.Repeat("9", 30)), record('R', "", strings.Repeat("9", 30))},
		"a revision below zero":       {pushHeaders("X-Headgate-Revision", "-1"), record('R', "", "-1")},
		"another base":                {pushHeaders("X-Headgate-Base", "77"), record('R', "", "99")},
		"part 0":                      {pushHeaders("X-Headgate-Part", "0/1"), record('R', "", "99")},
		"part 2 of 1":                 {pushHeaders("X-Headgate-Part", "2/1"), record('R', "", "99")},
		"a part in the middle":        {pushHeaders("X-Headgate-Part", "2/3"), record('R', "", "99")},
		"a pusher with punctuation":   {pushHeaders("X-Headgate-Pusher", "a b;{}"), record('R', "", "99")},
		"a part that is too large":    {pushHeaders(), bytes.Repeat([]byte("x"), 3<<20)},
		"a record that is too large":  {pushHeaders(), append([]byte("B\x00\x01\x00\x20\x00\x00x"), bytes.Repeat([]byte("x"), 1<<20)...)},
		"a body larger than the dict": {pushHeaders(), bytes.Repeat(record('B', hash, "{}"), 40_000)},
	} {
		t.Run(name, func(t *testing.T) {
			status, text, err := put(c.header, c.body)
			// A broken connection counts as a rejection. Status 500 does not, because it indicates a Lua error.
			if err == nil && (status < 400 || status == 500) {
				t.Errorf("%d %s", status, truncate(text, 300))
			}
			if got := p.get("one.test", "/"); got != "200 echo" {
				t.Errorf("one.test: %s", got)
			}
		})
	}
	// Malformed requests for the other control paths must not cause a Lua error either.
	for _, c := range []struct{ method, target, body string }{
		{"GET", "/v1/peers?upstream=" + strings.Repeat("x", 3000), ""}, {"GET", "/v1/peers", ""}, {"GET", "/v1/peers?upstream=a&upstream=b", ""},
		{"DELETE", "/v1/state", ""}, {"GET", "/v1/../evil", ""}, {"GET", "/", ""}, {"POST", "/v1/regex", ""}, {"POST", "/v1/regex", "{"},
		{"POST", "/v1/regex", "[1]"},
		{"POST", "/v1/regex", `{"a":"b"}`}, {"POST", "/v1/regex", strings.Repeat("[", 10_000)}, {"POST", "/v1/regex", `[["a"]]`},
		{"POST", "/v1/regex", "null"}, {"POST", "/v1/regex", `"a"`},
	} {
		status, text, err := p.callControl(c.method, c.target, nil, []byte(c.body))
		if err != nil || status == 500 || strings.Contains(text, "traceback") {
			t.Errorf("%s %s %q: %d %s %v", c.method, truncate(c.target, 80), truncate(c.body, 80), status, truncate(text, 300), err)
		}
	}
	p.revision = 1000 // skip ahead, because some pushes above may have committed a revision before they failed
	p.pushSingleRoute(startBackend(t, "other").address)
	if got := p.get("one.test", "/"); got != "200 other" {
		t.Errorf("after it all: %s", got)
	}
}

// The daemon has nginx compile regular expressions to validate them. With many expensive patterns, the worker must pause between
// batches, so that it keeps serving requests. lua/spec/control/api_spec.lua counts those pauses.
func TestRequestsAreServedDuringSlowRegexValidation(t *testing.T) {
	t.Parallel()
	p := startProxy(t)
	p.pushSingleRoute(startBackend(t, "echo").address)
	var patterns []string
	for i := range 300 {
		patterns = append(patterns, fmt.Sprintf("/%d(?:(a|b|c|d){1,60}){1,30}[^%d]", i, i))
	}
	done := make(chan error, 1)
	go func() {
		compileErrors, err := p.client.CheckRegexes(t.Context(), patterns)
		for _, compileError := range compileErrors {
			if compileError != "" && err == nil {
				err = errors.New("an expensive but valid pattern was rejected: " + compileError)
			}
		}
		done <- err
	}()
	served := 0
	for {
		select {
		case err := <-done:
			if err != nil {
				t.Error(err)
			}
			t.Logf("%d requests beside the check of %d patterns", served, len(patterns))
			return
		default:
			if got := p.get("one.test", "/"); got != "200 echo" {
				t.Fatalf("got %s", got)
			}
			served++
		}
	}
}
