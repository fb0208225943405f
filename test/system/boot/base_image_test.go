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

var debianCodenames = map[string]string{"12": "bookworm", "13": "trixie"}

// These constants define the base image, the Debian root file system from which the test hosts boot.
// They are part of the cache key, so any change causes a new image to be built.
const (
	basePackages = "systemd,systemd-sysv,dbus,iproute2,polkitd,needrestart,nftables,curl,ca-certificates,procps,logrotate,apt-utils," +
		"openssh-server,python3,python3-apt,rpm,dnf,gpg" // the packages on this line are for the tests of Ansible and of the rpm package
	// proxyPackages are the dependencies of headgate's package. They are downloaded into the image's folder /closure but not installed,
	// so that the tests can install them without internet access.
	proxyPackages = "nginx libnginx-mod-http-lua lua-resty-core lua-resty-lrucache lua-cjson"
	// buildImageScript takes the codename ($1), basePackages ($2), proxyPackages ($3) and the output folder ($4) as arguments.
	//
	// The variable "download" holds a second script, which mmdebstrap runs after it has installed the base packages. In that second script, $1
	// is the root folder of the new image. The single quotes are closed around $3, so the outer script replaces $3 with proxyPackages.
	//
	// The loop at the end masks the units that would open a login terminal or access the internet.
	buildImageScript = `download='rm -f "$1"/var/cache/apt/archives/*.deb
	APT_CONFIG="$MMDEBSTRAP_APT_CONFIG" apt-get -qq --yes --no-install-recommends --download-only install '$3'
	mkdir "$1/closure" && mv "$1"/var/cache/apt/archives/*.deb "$1/closure/"'
mmdebstrap --quiet --variant=minbase --dpkgopt=force-unsafe-io --include="$2" --customize-hook="$download" "$1" "$4"
# Nobody waits for terminals, and nothing is fetched.
for unit in apt-daily.timer apt-daily-upgrade.timer getty.target console-getty.service systemd-resolved.service; do
	ln -s /dev/null "$4/etc/systemd/system/$unit"
done`
)

func ensureBaseImage(ctx context.Context) (string, error) {
	codename := debianCodenames[*debian]
	return cachedFolder(codename, []string{basePackages, proxyPackages, buildImageScript}, func(dir string) error {
		const currentDir = ""
		return shell(ctx, currentDir, buildImageScript, codename, basePackages, proxyPackages, dir)
	})
}

// The image of the tests of network managers has all of them installed and none enabled. It also has the dependencies of headgate's
// package, because installing them under emulation would take minutes.
const (
	managerPackages = "systemd systemd-sysv dbus iproute2 polkitd nftables procps logrotate netbase " +
		"network-manager netplan.io ifupdown isc-dhcp-client " + proxyPackages
	buildManagersImageScript = `mmdebstrap --quiet --variant=minbase --dpkgopt=force-unsafe-io --include="$2" "$1" "$3"
systemctl --quiet --root="$3" disable NetworkManager networking nginx
systemctl --quiet --root="$3" mask apt-daily.timer apt-daily-upgrade.timer getty.target console-getty.service \
	NetworkManager-wait-online.service systemd-networkd-wait-online.service`
)

func ensureManagersImage(ctx context.Context) (string, error) {
	codename := debianCodenames[*debian]
	return cachedFolder(codename+"-managers", []string{managerPackages, buildManagersImageScript}, func(dir string) error {
		const currentDir = ""
		return shell(ctx, currentDir, buildManagersImageScript, codename, managerPackages, dir)
	})
}

// cachedFolder returns a folder in the user's cache that is identified by name and inputs. If the folder does not exist yet, fill
// writes its content into a temporary folder, which is then renamed. A failed run therefore leaves no partial result.
func cachedFolder(name string, inputs []string, fill func(dir string) error) (string, error) {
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
	tempDir, err := os.MkdirTemp(filepath.Dir(dir), "new-")
	if err != nil {
		return "", err
	}
	defer func() { _ = os.RemoveAll(tempDir) }()
	// MkdirTemp creates a private folder, but this folder may become "/" of a test host, which all of its users must be able to read.
	if err := os.Chmod(tempDir, 0o755); err != nil {
		return "", err
	}
	if err := fill(tempDir); err != nil {
		return "", err
	}
	if err := os.Rename(tempDir, dir); err != nil && !os.IsExist(err) { // dir exists if a concurrent run finished first
		return "", err
	}
	return dir, nil
}
