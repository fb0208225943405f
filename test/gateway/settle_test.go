package gateway_test

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"headgate/sync/api/admin"
	"headgate/sync/assemble"
	"headgate/sync/config"
	"headgate/sync/nginx/luapush"
)

// settle waits until all files that were applied are in force, and no worker of an earlier nginx.conf takes connections. One right
// answer proves neither: the folder is read file by file, a push arrives object by object, and the status follows the push.
//
// It adds a file with an unknown kind, which changes nothing but a warning in the status. The file has a new name, so whoever has
// listed it reads the others afterwards.
func (s *site) settle() {
	s.t.Helper()
	s.settling.Lock()
	defer s.settling.Unlock()
	edits := s.edits.Load()
	if edits == s.settled {
		return
	}
	file := func(n int32) string { return s.path(fmt.Sprintf("manifests/marker-%d.yaml", n)) }
	kind := fmt.Sprintf("Edit%dMarker", edits)
	_ = os.Remove(file(s.settled)) // there is none at first
	must(s.t, os.WriteFile(s.path("marker"), []byte("apiVersion: example.org/v1\nkind: "+kind+"\nmetadata: {name: marker}\n"), 0o600))
	must(s.t, os.Rename(s.path("marker"), file(edits)))

	proxy := luapush.New(luapush.Config{Socket: assemble.PathsOf(config.Config{RuntimeDir: s.path("run")}).ControlSocket})
	defer proxy.Close()
	s.eventually(func() error {
		status, err := admin.Ask(s.t.Context(), s.path("run"))
		if err != nil {
			return err
		}
		if !status.Ready || !slices.ContainsFunc(status.Problems, func(p admin.Problem) bool { return strings.Contains(p.Message, kind) }) {
			return fmt.Errorf("the daemon has not got as far as %s", kind)
		}
		state, err := proxy.State(s.t.Context())
		if slices.ContainsFunc(state.Workers, func(w luapush.Worker) bool { return w.Generation != state.Generation && !w.Leaving }) {
			return fmt.Errorf("workers of two configurations take connections: %+v", state.Workers)
		}
		return err
	})
	s.settled = edits
}
