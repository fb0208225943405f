package host

import (
	"bytes"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"headgate/api/admin"
)

// completeRoutes returns what the shell is offered for `headgate routes TYPED`, if the daemon responds with handler.
func completeRoutes(t *testing.T, typed string, handler http.HandlerFunc) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Dir(admin.SocketPath(dir)), 0o700); err != nil {
		t.Fatal(err)
	}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "unix", admin.SocketPath(dir))
	if err != nil {
		t.Fatal(err)
	}
	daemon := &httptest.Server{Listener: listener, Config: &http.Server{Handler: handler}}
	daemon.Start()
	defer daemon.Close()

	var offers bytes.Buffer
	root := &cobra.Command{Use: "headgate"}
	root.AddCommand(newRoutes())
	root.SetOut(&offers)
	root.SetErr(&bytes.Buffer{})
	root.SetArgs([]string{"__complete", "routes", "--config", os.DevNull, "--runtime-dir", dir, typed})
	if err := root.ExecuteContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	return offers.String()
}

func TestCompletionOffersAllNamesOrNone(t *testing.T) {
	for _, secondPageFails := range []bool{false, true} {
		offers := completeRoutes(t, "sho", func(w http.ResponseWriter, r *http.Request) {
			if search := r.FormValue("q"); search != "sho" {
				t.Errorf("the daemon is asked for %q, want the typed text", search)
			}
			switch {
			case r.FormValue("offset") == "0":
				_, _ = fmt.Fprint(w, `{"items": [{"host": "shop.test"}], "total": 2, "next": 1}`)
			case secondPageFails:
				w.WriteHeader(http.StatusServiceUnavailable)
			default:
				_, _ = fmt.Fprint(w, `{"items": [{"host": "show.test"}], "total": 2}`)
			}
		})
		want := 2
		if secondPageFails {
			want = 0
		}
		if got := strings.Count(offers, ".test\n"); got != want {
			t.Errorf("the second page fails: %t; %d names are offered, want %d:\n%s", secondPageFails, got, want, offers)
		}
	}
}
