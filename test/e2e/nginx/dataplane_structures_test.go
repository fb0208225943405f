package nginx_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/model"
	"headgate/test/kit/product"
)

// Some features read nginx's internal C structures through LuaJIT's FFI, and another nginx build may lay those out differently. The
// test simulates that by inserting padding into the FFI declarations. Each worker must detect the mismatch, disable and report the
// affected groups of features, and keep serving requests.
func TestOtherStructuresTurnFeaturesOff(t *testing.T) {
	t.Parallel()
	// The test edits this nginx's own copy of the Lua files.
	p := serveUpstream(t, &model.Upstream{Peers: modelPeers(startFakePeer(t, peerResponds))}, nil)
	p.useOwnLua()
	// The columns are a file in lua/headgate/ffi, the text before which the padding goes, and the groups that must be disabled.
	for _, c := range []struct{ file, field, want string }{
		{"structures", "", ""}, // unmodified
		{"structures", "headgate_request *data;\n    headgate_event", "cache connection overload upstream"},
		{"structures", "int64_t sent;", "cache connection overload upstream"},
		{"structures", "uintptr_t number,", "cache connection overload upstream"},
		{"structures", "headgate_text src,", "cache connection overload upstream"},
		{"structures", "void *handler, *data, *next;", "cache cleanup overload upstream"},
		{"structures", "uintptr_t index;", "cache overload upstream"},
		{"structures", "struct { uintptr_t key,", "cache overload upstream"},
		{"structures", "int64_t valid_sec, updating_sec", "cache"},
		{"structures", "headgate_text etag,", "cache"},
		{"structures", "uint16_t skipped[5];", "cache"},
		{"structures", "void *modules[3]", "overload"},
		{"structures", "int flags;", "overload"},
		{"structures", "int type, rcvbuf;", "cache overload upstream"},
		{"structures", "void *log_use_stderr", "overload"},
		{"variable", "uint32_t bits;", "variable"},
	} {
		file := fmt.Sprintf("%s/headgate/ffi/%s.lua", p.layout.LuaDir, c.file)
		original, err := os.ReadFile(file)
		if err != nil || !strings.Contains(string(original), c.field) {
			t.Fatalf("no %q in %s: %v", c.field, file, err)
		}
		write := func(text string) {
			product.Must(t, os.WriteFile(file, []byte(text), 0o600))
		}
		if c.field != "" {
			write(strings.Replace(string(original), c.field, "void *moved[3]; "+c.field, 1))
		}
		p.model.Settings.WorkerConnections++ // changes nginx.conf, so that the new workers have a new generation ID
		generation := p.reload().Generation
		for _, worker := range p.state().Workers {
			var groups []string
			for _, e := range worker.Errors { // Each has the form "nginx/GROUP: explanation".
				group, _, _ := strings.Cut(strings.TrimPrefix(e, "nginx/"), ":")
				groups = append(groups, group)
			}
			// Ignore two groups that only some versions of nginx need, so that the expectations hold for every version.
			if c.field != "" {
				groups = slices.DeleteFunc(groups, func(g string) bool { return g == "h2c" || g == "challenges" })
			}
			if worker.Generation == generation && strings.Join(groups, " ") != c.want {
				t.Errorf("with %q moved, worker %d reports %q, want %q", c.field, worker.PID, worker.Errors, c.want)
			}
		}
		// A worker that crashed would leave an alert in the log, which fails the test at its end.
		if got := p.send(defaultRequest()); got.Status != 200 {
			t.Errorf("with %q moved: %d", c.field, got.Status)
		}
		const oneByteInChunks = "1\r\nx\r\n0\r\n\r\n"
		got := p.startUpload("a.test", "/", "Transfer-Encoding: chunked", oneByteInChunks).readResponse()
		if got.StatusCode != 200 || got.Body.Close() != nil {
			t.Errorf("with %q moved, a body of unknown length: %d", c.field, got.StatusCode)
		}
		write(string(original))
	}
}

// hooks.lua overwrites these function pointers, and no neighbour in the structure shows that they have moved.
func TestMovedFunctionPointersAreReported(t *testing.T) {
	t.Parallel()
	p := serveUpstream(t, &model.Upstream{Peers: modelPeers(startFakePeer(t, peerResponds))}, nil)
	p.useOwnLua()
	file := p.layout.LuaDir + "/headgate/ffi/structures.lua"
	original, err := os.ReadFile(file)
	product.Must(t, err)
	for _, c := range []struct{ declared, moved, want string }{
		{"*set_session, *save_session", "*save_session, *set_session", "nginx/upstream"},
		{"*other_handlers[4]", "*other_handlers[3]", "nginx/handlers"},
		{"*other_handlers[4]", "*other_handlers[5]", "nginx/handlers"},
	} {
		product.Must(t, os.WriteFile(file, []byte(strings.Replace(string(original), c.declared, c.moved, 1)), 0o600))
		p.model.Settings.WorkerConnections++
		generation := p.reload().Generation
		p.eventually("a worker reports "+c.want, func() error {
			workers := p.state().Workers
			for _, worker := range workers {
				if worker.Generation == generation && strings.Contains(strings.Join(worker.Errors, " "), c.want) {
					return nil
				}
			}
			return fmt.Errorf("with %q: %+v", c.moved, workers)
		})
	}
}
