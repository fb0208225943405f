package boot

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"os"
	"path/filepath"
	"runtime"
	"strings"
)

// suites are the supported releases of Debian.
var suites = map[string]string{"12": "bookworm", "13": "trixie"}

// What the hosts are made of. A change of any of these makes another tree in the cache.
const (
	base = "systemd,systemd-sysv,dbus,iproute2,polkitd,needrestart,nftables,curl,ca-certificates,procps,logrotate,apt-utils," +
		"openssh-server,python3,python3-apt,rpm,dnf,gpg" // for Ansible, and for the rpm
	// closure is what the package depends on and what the tests install later: downloaded with the tree, not installed.
	closure = "nginx libnginx-mod-http-lua lua-resty-core lua-resty-lrucache lua-cjson"
	recipe  = `download='rm -f "$1"/var/cache/apt/archives/*.deb
	APT_CONFIG="$MMDEBSTRAP_APT_CONFIG" apt-get -qq --yes --no-install-recommends --download-only install '$3'
	mkdir "$1/closure" && mv "$1"/var/cache/apt/archives/*.deb "$1/closure/"'
mmdebstrap --quiet --variant=minbase --dpkgopt=force-unsafe-io --include="$2" --customize-hook="$download" "$1" "$4"
# Nobody waits for terminals, and nothing is fetched.
for unit in apt-daily.timer apt-daily-upgrade.timer getty.target console-getty.service systemd-resolved.service; do
	ln -s /dev/null "$4/etc/systemd/system/$unit"
done`
)

// baseTree is the minimal system, from the cache or made now.
func baseTree(ctx context.Context) (string, error) {
	suite := suites[*debian]
	return cached(suite, []string{base, closure, recipe}, func(dir string) error {
		return shell(ctx, "", recipe, suite, base, closure, dir)
	})
}

// cached returns a folder of the user's cache, which fill has filled now or earlier for the same inputs.
func cached(name string, inputs []string, fill func(dir string) error) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = "/var/cache"
	}
	sum := sha256.Sum256([]byte(runtime.GOARCH + strings.Join(inputs, "\n")))
	dir := filepath.Join(cache, "headgate", "boot", name+"-"+hex.EncodeToString(sum[:8]))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return "", err
	}
	fresh, err := os.MkdirTemp(filepath.Dir(dir), "new-")
	if err != nil {
		return "", err
	}
	defer func() { _ = os.RemoveAll(fresh) }()
	if err := os.Chmod(fresh, 0o755); err != nil { //nolint:gosec // the root folder of a system
		return "", err
	}
	if err := fill(fresh); err != nil {
		return "", err
	}
	if err := os.Rename(fresh, dir); err != nil && !os.IsExist(err) { // otherwise somebody else was faster
		return "", err
	}
	return dir, nil
}
