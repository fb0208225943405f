package nginxproc

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// nginx's user can write to ProxyDir, and could plant symlinks there for the files that `nginx -t` creates.
// Install must therefore test a temporary copy of the configuration (".check-*") that avoids this folder.
// The symlinks here point into a private folder, which must stay empty.
func TestConfigTestFollowsNoSymlinksInProxyDir(t *testing.T) {
	env := newNginxTestEnv(t)
	private := t.TempDir()
	cfg := env.newUnitProxy().cfg // the settings for an nginx that systemd runs
	cfg.ProxyDir = env.path("proxy")
	cfg.PIDFile = env.path("proxy/nginx.pid")
	queue := env.path("proxy/errors.queue")
	err := errors.Join(
		os.Mkdir(cfg.ProxyDir, 0o770),
		os.Symlink(filepath.Join(private, "through-the-queue"), queue),
		os.Symlink(filepath.Join(private, "through-the-pid-file"), fmt.Sprintf("%s.test-%d", cfg.PIDFile, os.Getpid())),
	)
	if err != nil {
		t.Fatal(err)
	}
	const generation, noInitLua = "one", ""
	conf := env.daemonizedConf(generation, noInitLua)
	conf.Text = fmt.Appendf(conf.Text, "error_log %s;\n", queue)
	if err := New(cfg).Install(t.Context(), conf); err != nil {
		t.Fatal(err)
	}
	if created, _ := os.ReadDir(private); len(created) > 0 {
		t.Errorf("nginx -t has created %v", created)
	}
	if installed, _ := os.ReadFile(cfg.Conf); string(installed) != string(conf.Text) {
		t.Errorf("the installed configuration differs from the original:\n%s", installed)
	}

	conf.Text = append(conf.Text, "misspelt on;\n"...)
	message := fmt.Sprint(New(cfg).Install(t.Context(), conf))
	if !strings.Contains(message, "misspelt") || strings.Contains(message, ".check-") {
		t.Errorf("the error must name the mistake, and not the copy: %s", message)
	}
	if copies, _ := filepath.Glob(env.path(".check-*")); len(copies) > 0 {
		t.Errorf("copies are left: %v", copies)
	}
}
