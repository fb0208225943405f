package chaos

import (
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"headgate/test/kit/product"
	"headgate/test/kit/seed"
)

// This file tests a crash of the daemon while it writes a new nginx.conf.

// reloadManifests returns an Ingress that uses a new client certificate towards its backend. Serving it takes a new nginx.conf and a
// new private key file. Each round has its own proxy buffer size, which shows from which round an nginx.conf is.
func (f *folder) identity(n int) []string {
	return []string{
		product.TLSSecret("peers", certificate(f.t, "peers.test", time.Now().Add(-time.Hour))),
		strings.Replace(ingress("peers", "peers.test", "f"), "metadata: {name: peers}", fmt.Sprintf(`metadata:
  name: peers
  annotations:
    nginx.ingress.kubernetes.io/backend-protocol: HTTPS
    nginx.ingress.kubernetes.io/proxy-ssl-secret: default/peers
    nginx.ingress.kubernetes.io/proxy-buffer-size: %dk`, bufferKiB(n)), 1),
	}
}

func bufferKiB(n int) int { return 48 + n }

// killPoint is a step of writing the new configuration, at which the test kills the daemon.
type moment struct {
	name string
	come func() bool
}

// killPoints returns the steps, which the test detects by watching the files in the runtime directory.
// Polling can miss a short step, so a step also counts as reached once nginx.conf has been replaced, which is the last step.
func (f *folder) moments(random *rand.Rand) []moment {
	conf := filepath.Join(f.RuntimeDir, "nginx.conf")
	before, _ := os.Stat(conf)
	keys := len(f.list("tls"))
	at := time.Now().Add(time.Duration(random.IntN(200)) * time.Millisecond)
	candidate, tested := func() bool { return exists(conf + ".new") }, false
	installed := func() bool {
		now, err := os.Stat(conf)
		return err == nil && !os.SameFile(before, now)
	}
	return []moment{
		{"a new key file", func() bool { return len(f.list("tls")) > keys || installed() }},
		{"the creation of nginx.conf.new", func() bool { return candidate() || installed() }},
		{"the removal of nginx.conf.new", func() bool {
			now := candidate()
			tested = tested || now
			return tested && !now || installed()
		}},
		{"the replacement of nginx.conf", installed},
		{"a random time", func() bool { return time.Now().After(at) }},
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// listRuntimeFiles returns the sorted paths of all files in a subfolder of the runtime directory, relative to that directory.
func (f *folder) list(name string) []string {
	var found []string
	root := filepath.Join(f.RuntimeDir, name)
	_ = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			rest, _ := filepath.Rel(f.RuntimeDir, path)
			found = append(found, rest)
		}
		return nil // ignore files that vanish during the walk
	})
	slices.Sort(found)
	return found
}

// testDaemonKilledBeforeReload kills the daemon 20 times while it prepares a reload of nginx. The files on disk must always be
// consistent, so that a restarted nginx can serve either the old or the new state. The next daemon must remove all orphaned files,
// especially private keys.
func killedBeforeReload(f *folder) {
	f.start()
	served, round := f.identity(0), 0
	f.Write("peers.yaml", served...)
	l := f.load()
	f.awaitBuffer(round)
	f.tidy("before the first kill")
	s := f.Await(f.t, "the gateway is healthy", well)
	random := seed.Rand(f.t)
	for n := 1; n <= 20; n++ {
		moments := f.moments(random)
		moment := moments[n%len(moments)]
		next := f.identity(n)
		f.Write("peers.yaml", next...)
		for end := time.Now().Add(product.WaitTimeout); !moment.come(); pause(time.Millisecond) {
			if time.Now().After(end) {
				f.t.Fatalf("round %d: never saw %s", n, moment.name)
			}
		}
		f.Kill()
		if n%4 == 0 { // in some rounds, nginx also restarts before the daemon is back
			l.outage(func() {
				l.kill(f.killNginx)
				f.startNginx()
			})
			if got, err := f.answers("http://always.test/"); err != nil || got != http.StatusOK {
				f.t.Errorf("round %d, killed at %s: nginx alone answers %d, %v", n, moment.name, got, err)
			}
		}
		if n%3 == 0 { // in some rounds, the user reverts the change while the daemon is down
			f.Write("peers.yaml", served...)
		} else {
			served, round = next, n
		}
		f.start()
		s = f.Await(f.t, "the gateway is healthy again", well)
		f.awaitBuffer(round)
		f.tidy(fmt.Sprintf("round %d, killed at %s", n, moment.name))
	}
	f.t.Logf("reloads of the last daemon: %v", s.Reloads)
	l.stop()
}

// awaitConfigOfRound waits until nginx.conf has the buffer size of round n, and the gateway is healthy.
func (f *folder) awaitBuffer(n int) {
	f.t.Helper()
	product.Eventually(f.t, func() error {
		text, err := os.ReadFile(filepath.Join(f.RuntimeDir, "nginx.conf"))
		if want := fmt.Sprintf("proxy_buffer_size %dk;", bufferKiB(n)); err == nil && !strings.Contains(string(text), want) {
			err = fmt.Errorf("nginx.conf has no %q", want)
		}
		return err
	})
	f.Await(f.t, "the new nginx.conf is in use", well)
}

// permanentFiles matches the files that belong in the runtime directory of a healthy gateway.
var lasting = regexp.MustCompile(`^(nginx\.conf(\.last)?|nginx\.binary|nginx\.pid|nginx\.out|error\.log|access\.log|` +
	`admin/(admin\.sock|daemon\.lock)|proxy/[a-z-]+\.sock|lua/.*|temp/cache\d\d)$`)

// awaitNoOrphanedFiles waits until the daemon has cleaned up. step names the situation in the failure message.
func (f *folder) tidy(what string) {
	f.t.Helper()
	product.Eventually(f.t, func() error {
		if left := f.leftovers(); len(left) > 0 {
			return fmt.Errorf("%s: left behind are %q", what, left)
		}
		return nil
	})
}

// orphanedFiles lists the files in the runtime directory that are not permanentFiles, and that neither the current nor the previous
// nginx.conf references.
func (f *folder) leftovers() []string {
	f.t.Helper()
	var named string
	for _, name := range []string{"nginx.conf", "nginx.conf.last"} {
		text, err := os.ReadFile(filepath.Join(f.RuntimeDir, name))
		if err != nil && name == "nginx.conf" {
			f.t.Fatal(err)
		}
		named += string(text)
	}
	var left []string
	for _, name := range f.list("") {
		if !lasting.MatchString(name) && !strings.Contains(named, `"`+filepath.Join(f.RuntimeDir, name)+`"`) {
			left = append(left, name)
		}
	}
	return left
}
