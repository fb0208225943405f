package nginxproc

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// withFiles adds the named files to c, each with an include directive, so that nginx fails if a file is missing.
func (env *nginxTestEnv) withFiles(c Conf, names ...string) Conf {
	var extra strings.Builder
	for _, name := range names {
		path := filepath.Join(env.path("tls"), name)
		fmt.Fprintf(&extra, "    include \"%s\";\n", path)
		c.Files = append(c.Files, File{Path: path, Content: []byte("# " + name + "\n")})
	}
	text := string(c.Text)
	end := strings.LastIndex(text, "}")
	c.Text = []byte(text[:end] + extra.String() + text[end:])
	return c
}

func (env *nginxTestEnv) listFilesDir() []string {
	env.t.Helper()
	entries, err := os.ReadDir(env.path("tls"))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		env.t.Fatal(err)
	}
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// TestFiles covers the files that a configuration refers to, such as certificates. It applies a series of configurations to a real nginx.
// A file must be written before nginx reads it. It must be deleted once both the current configuration and the previous ("last good") one
// no longer refer to it.
func TestFiles(t *testing.T) {
	env := newNginxTestEnv(t)
	cfg := env.proxyConfig()
	cfg.FilesDir = env.path("tls")
	proxy := New(cfg)
	env.runInBackground(proxy)
	expectFiles := func(step string, want ...string) {
		t.Helper()
		if got := env.listFilesDir(); !slices.Equal(got, want) {
			t.Errorf("%s: files %v, want %v", step, got, want)
		}
	}
	env.apply(proxy, env.conf("none", "", ""))
	expectFiles("none")
	env.apply(proxy, env.withFiles(env.conf("one", "", ""), "a.pem", "b.pem"))
	expectFiles("one", "a.pem", "b.pem")
	info, err := os.Stat(filepath.Join(env.path("tls"), "a.pem"))
	if err != nil || info.Mode().Perm() != confMode {
		t.Errorf("a.pem: got %v, %v; want mode %o", info, err, confMode)
	}
	if info, err := os.Stat(env.path("tls")); err != nil || info.Mode().Perm() != filesDirMode {
		t.Errorf("the folder: got %v, %v; want mode %o", info, err, filesDirMode)
	}
	env.apply(proxy, env.withFiles(env.conf("two", "", ""), "b.pem", "c.pem"))
	expectFiles("the last good configuration still uses a.pem", "a.pem", "b.pem", "c.pem")
	env.apply(proxy, env.withFiles(env.conf("three", "", ""), "c.pem"))
	expectFiles("a.pem is no longer used", "b.pem", "c.pem")

	// A configuration that is only tested, or is rejected, leaves no files behind.
	if err := proxy.Test(t.Context(), env.withFiles(env.conf("tried", "", ""), "d.pem")); err != nil {
		t.Error(err)
	}
	expectFiles("tried", "b.pem", "c.pem")
	bad := env.withFiles(env.conf("bad", "", ""), "e.pem")
	bad.Files[0].Content = []byte("no_such_directive on;")
	var confErr *ConfError
	err = proxy.Apply(t.Context(), bad)
	if !errors.As(err, &confErr) || !strings.Contains(confErr.Message, "no_such_directive") {
		t.Errorf("got %v, want a ConfError that names the directive", err)
	}
	expectFiles("refused", "b.pem", "c.pem")
	// This configuration passes nginx -t but fails to load. The rollback needs c.pem from the configuration "three". After the rollback, no
	// configuration refers to b.pem or f.pem.
	err = proxy.Apply(t.Context(), env.withFiles(env.conf("broken", `error("broken")`, ""), "f.pem"))
	if _, ok := errors.AsType[*ReloadError](err); !ok {
		t.Errorf("got %v, want a ReloadError", err)
	}
	env.eventually("the previous configuration", env.serves("three"))
	expectFiles("rolled back", "c.pem")

	// A damaged file is rewritten, and an unknown file is deleted.
	for _, name := range []string{"c.pem", "leftover"} {
		if err := os.WriteFile(filepath.Join(env.path("tls"), name), []byte("damaged"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	env.apply(proxy, env.withFiles(env.conf("four", "", ""), "c.pem"))
	expectFiles("repaired", "c.pem")
	if text, err := os.ReadFile(filepath.Join(env.path("tls"), "c.pem")); err != nil || string(text) != "# c.pem\n" {
		t.Errorf("c.pem: got %q, %v; want its original content", text, err)
	}
}

// TestAdoptRemovesLeftovers simulates a daemon that was killed while it prepared a new configuration.
// The next daemon must delete that configuration's files, but keep the files that are still in use.
func TestAdoptRemovesLeftovers(t *testing.T) {
	env := newNginxTestEnv(t)
	cfg := env.proxyConfig()
	cfg.FilesDir = env.path("tls")
	first := New(cfg)
	env.runInBackground(first)
	env.apply(first, env.withFiles(env.conf("one", "", ""), "a.pem"))
	// Run a short command to get the PID of a process that has exited.
	exited := exec.CommandContext(t.Context(), "true")
	if err := exited.Run(); err != nil {
		t.Fatal(err)
	}
	cfg.PIDFile = env.path("nginx.pid")
	// A process that runs "nginx -t" uses a temporary PID file, whose name ends in that process's own PID.
	testPIDFile := func(pid int) string { return fmt.Sprintf("%s.test-%d", cfg.PIDFile, pid) }
	wantRemoved := []string{
		env.path("nginx.conf.new"),
		filepath.Join(cfg.FilesDir, "b.pem"),
		filepath.Join(cfg.FilesDir, ".b.pem123"), // the temporary file of an interrupted write
		testPIDFile(exited.Process.Pid),
	}
	// nginx's systemd unit is testing the configuration nginx.conf.boot at this moment, so its file c.pem must be kept.
	bootConfText := env.withFiles(env.conf("boot", "", ""), "c.pem").Text
	if err := os.WriteFile(env.path("nginx.conf.boot"), bootConfText, 0o600); err != nil {
		t.Fatal(err)
	}
	wantKept := []string{
		filepath.Join(cfg.FilesDir, "a.pem"),
		filepath.Join(cfg.FilesDir, "c.pem"),
		testPIDFile(os.Getpid()), // This process is still running.
		// The last two names do not end in a valid PID.
		testPIDFile(0),
		cfg.PIDFile + ".test-x",
	}
	for _, path := range append(slices.Clone(wantRemoved), wantKept...) {
		if err := os.WriteFile(path, []byte("# left\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if !New(cfg).Adopt(t.Context()) {
		t.Error("the proxy that runs is not taken over")
	}
	for _, path := range wantRemoved {
		if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s is still there: %v", path, err)
		}
	}
	for _, path := range wantKept {
		if _, err := os.Stat(path); err != nil {
			t.Errorf("%s should have been kept: %v", path, err)
		}
	}
}

func TestFilesOutsideFilesDirAreRejected(t *testing.T) {
	env := newNginxTestEnv(t)
	cfg := env.proxyConfig()
	cfg.FilesDir = env.path("tls")
	c := env.conf("one", "", "")
	c.Files = []File{{Path: env.path("elsewhere"), Content: []byte("x")}}
	err := New(cfg).Apply(t.Context(), c)
	if err == nil || !strings.Contains(err.Error(), "is not in") {
		t.Errorf("got %v, want an error saying that the file is not in FilesDir", err)
	}
	if _, err := os.Stat(env.path("elsewhere")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("it was written: %v", err)
	}
}
