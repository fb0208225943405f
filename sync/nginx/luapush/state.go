package luapush

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// State is the proxy's status report (GET /v1/state). The daemon pushes routes, endpoints and certificates into an nginx shared memory
// zone, the "shared dict".
type State struct {
	// Boot is an ID that changes whenever the shared dict is recreated: when nginx starts, or when a reload resizes the dict.
	Boot string `json:"boot"`
	// Schema is the version of the push format that the Lua code understands.
	Schema int `json:"schema"`
	// LuaBuild identifies the version of the loaded Lua code.
	LuaBuild string `json:"luaBuild"`
	// Generation identifies the most recently loaded nginx.conf (nginxconf.Config.Generation).
	Generation string `json:"generation"`
	// Listeners is the number of listeners in that nginx.conf, or nil if the proxy does not report it.
	Listeners *int `json:"listeners,omitempty"`
	// Revision is the committed revision; 0 while nothing was pushed.
	Revision uint64 `json:"revision"`
	// Checksum is a checksum of the shared dict's contents (luastate.Checksum), or nil if the proxy does not know it.
	Checksum *uint32 `json:"checksum,omitempty"`
	// NginxVersion is the proxy's version, as nginx prints it ("1.22.1").
	NginxVersion string `json:"nginxVersion"`
	MasterPID    int    `json:"masterPid"`
	// Workers lists the workers that have reported their state, including workers that are shutting down.
	Workers []Worker `json:"workers"`
	Dict    Dict     `json:"dict"`
	Loaded  Loaded   `json:"loaded"`
	// Pusher identifies the process that committed the last push, or is empty.
	Pusher string `json:"pusher"`
	// Classes has the Ingress class of each address that serves only one.
	Classes map[netip.Addr]string `json:"classes,omitzero"`
	// WorkerCrashes counts the workers that nginx has had to replace. LastCrashMs is the time since the last one.
	WorkerCrashes uint64 `json:"workerCrashes,omitempty"`
	LastCrashMs   int64  `json:"lastCrashMs,omitempty"`
}

// Worker is the report of one nginx worker.
type Worker struct {
	PID        int    `json:"pid"`
	Generation string `json:"generation"`
	// Revision is the revision that the worker used last.
	Revision    uint64 `json:"revision"`
	ReportAgeMs int64  `json:"seenMs"`
	// Errors names the pushed objects that the worker could not decode.
	Errors []string `json:"errors"`
	// ShuttingDown is true if the worker accepts no new connections, because a reload has replaced it.
	ShuttingDown bool `json:"leaving"`
	// FailingTasks has the last error of each plugin task that fails. Only the worker that runs the tasks reports any.
	FailingTasks map[string]string `json:"failingTasks,omitempty"`
}

// Dict is the usage of the shared dict, in bytes. Free counts whole free pages only.
type Dict struct {
	Capacity int64 `json:"capacity"`
	Free     int64 `json:"free"`
}

// Loaded describes the initial contents of the shared dict.
type Loaded struct {
	// From is "log" if the proxy has restored the earlier pushes from their log on disk when it started, and otherwise "empty".
	From     string `json:"from"`
	Revision uint64 `json:"revision"`
	Error    string `json:"error"`
}

// Lua's cjson cannot tell an empty list from an empty object, so {} is accepted.
func decodeLuaList[T any](raw json.RawMessage) ([]T, error) {
	trimmed := bytes.TrimSpace(raw)
	if len(trimmed) == 0 || string(trimmed) == "null" || string(trimmed) == "{}" {
		return nil, nil
	}
	var list []T
	err := json.Unmarshal(trimmed, &list)
	return list, err
}

func (s *State) UnmarshalJSON(b []byte) error {
	type plain State
	v := struct {
		*plain
		Workers json.RawMessage `json:"workers"`
	}{plain: (*plain)(s)}
	err := json.Unmarshal(b, &v)
	if err != nil {
		return err
	}
	s.Workers, err = decodeLuaList[Worker](v.Workers)
	return err
}

func (w *Worker) UnmarshalJSON(b []byte) error {
	type plain Worker
	v := struct {
		*plain
		Errors json.RawMessage `json:"errors"`
	}{plain: (*plain)(w)}
	err := json.Unmarshal(b, &v)
	if err != nil {
		return err
	}
	w.Errors, err = decodeLuaList[string](v.Errors)
	return err
}

// State returns ErrUnreachable if the proxy does not respond.
func (c *Client) State(ctx context.Context) (State, error) {
	resp, err := c.call(ctx, controlRequest{method: http.MethodGet, path: "/v1/state"})
	if err != nil {
		return State{}, err
	}
	var s State
	err = decodeResponse(resp, "GET /v1/state", &s)
	return s, err
}

// Keys lists the contents of the shared dict.
type Keys struct {
	// Pointers maps each pointer to the hash of its body.
	Pointers map[string]string
	// Bodies has the hashes of all bodies, including unreferenced bodies.
	Bodies []string
}

// Keys lists the shared dict (GET /v1/keys). The dict is locked meanwhile, so call it only if the proxy's contents are unknown.
func (c *Client) Keys(ctx context.Context) (Keys, error) {
	resp, err := c.call(ctx, controlRequest{method: http.MethodGet, path: "/v1/keys", limit: maxKeysBytes})
	if err != nil {
		return Keys{}, err
	}
	if resp.status != http.StatusOK {
		return Keys{}, fmt.Errorf("GET /v1/keys: %w", parseErrorResponse(resp))
	}
	keys, err := parseKeys(string(resp.body))
	if err != nil {
		return Keys{}, fmt.Errorf("read the answer of GET /v1/keys: %w", err)
	}
	return keys, nil
}

const bodyPrefix = "body/"

// parseKeys parses lines of the forms "<pointer> <hash>" and "body/<hash>".
func parseKeys(text string) (Keys, error) {
	keys := Keys{Pointers: make(map[string]string)}
	lineNumber := 0
	for line := range strings.Lines(text) {
		lineNumber++
		line = strings.TrimSuffix(line, "\n")
		if line == "" {
			continue
		}
		if hash, ok := strings.CutPrefix(line, bodyPrefix); ok {
			keys.Bodies = append(keys.Bodies, hash)
			continue
		}
		// Splitting at a space is safe, because pointers consist of hostnames and IDs, which contain no spaces or line breaks.
		pointer, hash, ok := strings.Cut(line, " ")
		if !ok || hash == "" || strings.Contains(hash, " ") {
			return Keys{}, fmt.Errorf("line %d is neither a pointer with its hash nor a body", lineNumber)
		}
		keys.Pointers[pointer] = hash
	}
	return keys, nil
}

// CheckRegexes asks the proxy to compile the patterns with its PCRE library (POST /v1/regex). The result maps each pattern to its compile
// error, or to "" if the pattern is valid.
func (c *Client) CheckRegexes(ctx context.Context, patterns []string) (map[string]string, error) {
	results := make(map[string]string, len(patterns))
	for _, batch := range splitPatterns(patterns) {
		body, err := json.Marshal(batch)
		if err != nil {
			return nil, fmt.Errorf("encode patterns: %w", err)
		}
		resp, err := c.call(ctx, controlRequest{
			method: http.MethodPost, path: "/v1/regex", body: body,
			header: http.Header{"Content-Type": {"application/json"}},
		})
		if err != nil {
			return nil, err
		}
		var messages []*string
		if err := decodeResponse(resp, "POST /v1/regex", &messages); err != nil {
			return nil, err
		}
		if len(messages) != len(batch) {
			return nil, fmt.Errorf("POST /v1/regex: got %d results for %d patterns", len(messages), len(batch))
		}
		for i, message := range messages {
			results[batch[i]] = compileErrorText(message)
		}
	}
	return results, nil
}

// JSON null means that the pattern compiles.
func compileErrorText(text *string) string {
	switch {
	case text == nil:
		return ""
	case *text == "": // An error without a text must not look like success.
		return "does not compile"
	}
	return *text
}

// splitPatterns splits the patterns into batches that stay below the control socket's client_body_buffer_size.
func splitPatterns(patterns []string) [][]string {
	const maxBytes = 128 << 10
	var batches [][]string
	start, size := 0, 0
	for i, p := range patterns {
		encodedSize := 2*len(p) + 3 // escaping usually doubles the length at most; add two quotes and a comma
		if i > start && size+encodedSize > maxBytes {
			batches = append(batches, patterns[start:i])
			start = i
			size = 0
		}
		size += encodedSize
	}
	if start < len(patterns) {
		batches = append(batches, patterns[start:])
	}
	return batches
}

// Peers returns one worker's view of an upstream's endpoints as raw JSON, for display (GET /v1/peers).
// For an unknown upstream, it returns a *ResponseError with status 404.
func (c *Client) Peers(ctx context.Context, upstream string) (json.RawMessage, error) {
	path := "/v1/peers?upstream=" + url.QueryEscape(upstream)
	resp, err := c.call(ctx, controlRequest{method: http.MethodGet, path: path})
	if err != nil {
		return nil, err
	}
	var raw json.RawMessage
	err = decodeResponse(resp, "GET /v1/peers", &raw)
	return raw, err
}
