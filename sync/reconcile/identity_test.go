package reconcile

import (
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
)

// An "identity" is the client certificate, key and CA for TLS to a backend. nginx reads it from files that nginx.conf names.
// In these tests, each Ingress named "tls-…" has its own identity. updateAndExpect takes the names of all Ingresses, and then the
// expected events: "reload" of nginx, or "push" of routes into the running nginx.
//
// expectFiles checks the names and contents of the files that came with the last nginx.conf.
func (w *world) filesHave(want map[string]string) {
	w.t.Helper()
	got := map[string]string{}
	for _, f := range w.nginx.files {
		got[strings.TrimPrefix(f.Path, "/run/h/tls/")] = string(f.Content)
	}
	if d := cmp.Diff(want, got); d != "" {
		w.t.Errorf("files of the configuration: -want +got\n%s", d)
	}
}

// A new identity causes a reload with the reason NewIdentity, and its files are written together with nginx.conf.
func TestIdentitiesReload(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.serve("a")
		w.follow("a tls-1", "reload", "push")
		id := string(fakeIdentity("tls-1").ID)
		files := map[string]string{id + ".pem": "certificate of tls-1", id + ".key": "key of tls-1", id + ".ca": "ca"}
		w.filesHave(files)
		if d := cmp.Diff(map[plan.Reason]uint64{plan.FirstStart: 1, plan.NewIdentity: 1}, w.loop.Status().Reloads); d != "" {
			t.Error(d)
		}
		w.follow("a b tls-1", "push")
		// The new nginx.conf must still have the files of tls-1, because its route stays active until the push after the reload.
		w.follow("tls-22", "reload", "push")
		two := string(fakeIdentity("tls-22").ID)
		files[two+".pem"], files[two+".key"], files[two+".ca"] = "certificate of tls-22", "key of tls-22", "ca"
		w.filesHave(files)
	})
}

// After a reboot, the files in /run are gone. The daemon must recreate them from AppliedFile, before it has read the cluster.
func TestIdentitiesOutliveABoot(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.serve("tls-1")
		before := w.nginx.files
		w.stop()
		info, err := os.Stat(w.cfg.AppliedFile)
		if err != nil || info.Mode().Perm()&0o007 != 0 {
			t.Errorf("everybody may read the keys: %v %v", info.Mode(), err)
		}
		w.change(func(n *fakeNginx) { n.running, n.onDisk, n.files = false, "", nil })
		w.daemon("next")
		w.start()
		w.settle()
		w.want("tls-1", "reload")
		if d := cmp.Diff(before, w.nginx.files); d != "" {
			t.Errorf("files: %s", d)
		}
		w.follow("tls-1")
		// The loop's state snapshot must not expose the files and keys in Applied.
		m, err := w.loop.Moment(t.Context())
		if err != nil || m.Applied.Config.Files != nil || m.Applied.Config.Identities != nil {
			t.Errorf("%v %v %v", m.Applied.Config.Files, m.Applied.Config.Identities, err)
		}
	})
}

// If a route's profile (its set of nginx settings) refers to a missing identity, only that profile is rejected, with a reason.
func TestProfileWithoutItsIdentity(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.serve("a tls-lost")
		lost := nginxconf.ProfileName(model.Profile{Protocol: model.ProtocolHTTPS, Identity: fakeIdentity("tls-lost").ID})
		if why := w.builder.refusals()[lost]; !strings.Contains(why, "is missing") || len(w.builder.refusals()) != 1 {
			t.Errorf("rejected %v", w.builder.refusals())
		}
		w.healthy()
	})
}

// If nginx cannot load one certificate, the loop must find and reject only the profile that uses it.
func TestIdentityThatNginxRefuses(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.start()
		bad := string(fakeIdentity("tls-4444").ID)
		w.change(func(n *fakeNginx) { n.refuse = map[string]string{`/` + bad + `.pem"`: "cannot load certificate"} })
		w.follow("a tls-1 tls-4444", "reload", "push")
		name := nginxconf.ProfileName(model.Profile{Protocol: model.ProtocolHTTPS, Identity: model.IdentityID(bad)})
		if d := cmp.Diff(map[string]string{name: "cannot load certificate"}, w.builder.refusals()); d != "" {
			t.Error(d)
		}
	})
}
