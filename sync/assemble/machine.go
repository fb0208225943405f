package assemble

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/user"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"headgate/config"
	"headgate/internal/account"
	"headgate/internal/statefile"
	"headgate/lua"
	"headgate/sync/nginx/defaultcert"
	"headgate/sync/nginx/nginxproc"
)

// Account is whom the proxy's workers run as. The zero value leaves it to nginx: it does not run as root.
type Account struct {
	User, Group string
	UID, GID    int
}

// accounts are the users that distributions make for nginx, tried in this order.
func accounts() []string { return []string{"www-data", "nginx", "nobody"} }

// Worker finds the account of nginx's workers: the configured one, which must exist, or the distribution's. If the daemon is not root, nginx
// is not either, and the result is the zero value.
func Worker(c config.Config) (Account, error) {
	if os.Geteuid() != 0 && (c.Proxy.Mode == config.Managed || c.Proxy.User == "") {
		return Account{}, nil
	}
	names := accounts()
	if c.Proxy.User != "" {
		names = []string{c.Proxy.User}
	}
	for _, name := range names {
		u, err := user.Lookup(name)
		if err != nil {
			continue
		}
		g, err := user.LookupGroupId(u.Gid)
		if err != nil {
			continue
		}
		uid, err1 := strconv.Atoi(u.Uid)
		gid, err2 := strconv.Atoi(u.Gid)
		if errors.Join(err1, err2) == nil {
			return Account{User: u.Username, Group: g.Name, UID: uid, GID: gid}, nil
		}
	}
	if c.Proxy.User != "" {
		return Account{}, fmt.Errorf("proxy.user: there is no user %q with a group on this host: create it, or write another", c.Proxy.User)
	}
	return Account{}, fmt.Errorf("none of the users %v exists on this host: write proxy.user", names)
}

// MakeFolders creates the folders of daemon and proxy, so that the workers reach theirs and nobody else reaches the sockets. Existing ones
// only get their mode.
func MakeFolders(c config.Config, p Paths, worker Account) error {
	type folder struct {
		key    string // of the configuration
		path   string
		mode   fs.FileMode
		worker bool // belongs to the workers' user
	}
	folders := []folder{
		{"stateDir", c.StateDir, 0o750, false},
		{"runtimeDir", c.RuntimeDir, 0o755, false}, // workers pass through
		{"runtimeDir", p.Lua, 0o755, false},
		{"runtimeDir", p.ProxyDir, 0o750, true}, // nginx makes its sockets world-writable: the folder protects them
		{"runtimeDir", p.Temp, 0o700, true},
	}
	if c.Proxy.Mode == config.External {
		folders = append(folders, folder{"stateDir", p.Bodies, 0o750, true}) // see PlaceBodies, which makes it for a managed proxy
	}
	for _, f := range folders {
		if err := os.MkdirAll(f.path, f.mode); err != nil {
			return fmt.Errorf("%s: the folder %s cannot be made: %w: write the path of a folder that this user may make and write", f.key, f.path, err)
		}
		if os.Geteuid() != 0 {
			if f.worker && c.Proxy.Mode == config.External {
				if err := share(f.path); err != nil {
					return fmt.Errorf("%s: open the folder to the proxy: %w", f.key, err)
				}
			}
			continue // it exists, and was made by a user who may
		}
		err := os.Chmod(f.path, f.mode)
		if errors.Is(err, unix.EROFS) {
			continue // it is read-only now; its users report what they cannot store
		}
		if err != nil {
			return fmt.Errorf("%s: protect the folder: %w", f.key, err)
		}
		if f.worker && worker.User != "" {
			if err := os.Chown(f.path, worker.UID, os.Getegid()); err != nil {
				return fmt.Errorf("%s: give the folder to %s: %w", f.key, worker.User, err)
			}
		}
	}
	return nil
}

// share makes a folder writable for its group if the parent has the set-group-ID bit, as in the package, where nginx is another user of that
// group. systemd must not create these folders (RuntimeDirectory=, StateDirectory=): as root it would chown whatever a link of the daemon's
// user points to.
func share(path string) error {
	const group = 0o070
	info, err := os.Stat(path)
	if err != nil || info.Mode()&fs.ModeSetgid == 0 || info.Mode()&group == group {
		return err
	}
	err = os.Chmod(path, info.Mode()|group)
	if errors.Is(err, fs.ErrPermission) {
		return nil // nginx's own, or the daemon's unit, which may not (RestrictSUIDSGID=): 'proxy bootstrap' does it
	}
	return err
}

// CheckBinary says what is wrong with proxy.binary, before it is run; "" is nothing to check.
func CheckBinary(path string) error {
	if path == "" {
		return nil
	}
	const remedy = "write the path of nginx or OpenResty, such as /usr/sbin/nginx, or leave out the key to have it searched"
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ENOTDIR):
		return fmt.Errorf("proxy.binary: %s does not exist: %s", path, remedy)
	case err != nil:
		return fmt.Errorf("proxy.binary: %w: %s", err, remedy)
	case !info.Mode().IsRegular() || unix.Access(path, unix.X_OK) != nil:
		return fmt.Errorf("proxy.binary: %s is not a program that this user may run: %s", path, remedy)
	}
	return nil
}

// Host reports what this host lacks. It tests IPv6 with a socket, because /proc/net/if_inet6 also exists, empty, where IPv6 is only turned off
// on the interfaces.
func Host() config.Host {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return config.Host{NoIPv6: errors.Is(err, unix.EAFNOSUPPORT)}
	}
	_ = unix.Close(fd) // it was never bound
	return config.Host{}
}

// Search says where to look for the proxy. If several are installed, the one that Prepare chose since the last boot is preferred, because
// another one would not understand the running configuration.
func Search(c config.Config) nginxproc.Search {
	s := nginxproc.Search{Binary: c.Proxy.Binary, Modules: c.Proxy.Modules, LuaPath: c.Proxy.LuaPath, LuaCPath: c.Proxy.LuaCPath}
	if text, err := account.ReadOwned(PathsOf(c).Binary); err == nil {
		s.Current = strings.TrimSpace(string(text))
	}
	return s
}

// Prepare puts on disk what nginx needs before it can start: folders, the default certificate, the Lua files.
func Prepare(c config.Config, p Paths, found nginxproc.Installation, now time.Time) (Machine, error) {
	var m Machine
	var err error
	if m.Worker, err = Worker(c); err != nil {
		return m, err
	}
	if err := MakeFolders(c, p, m.Worker); err != nil {
		return m, err
	}
	if m.Certificate, err = defaultcert.Ensure(c.StateDir, now); err != nil {
		return m, err
	}
	if err := ShareErrorQueue(p.ErrorQueue); err != nil {
		return m, err
	}
	if c.Proxy.Mode == config.Managed {
		if err := PlaceBodies(p, m.Worker); err != nil && !errors.Is(err, ErrBodies) {
			return m, err
		}
	}
	if err := lua.Write(p.Lua); err != nil {
		return m, err
	}
	if err := statefile.Write(p.Binary, []byte(found.Binary+"\n"), 0o644); err != nil {
		return m, fmt.Errorf("runtimeDir: write down which proxy runs: %w", err)
	}
	m.Features = found.Features
	m.Modules = found.Modules
	m.LuaPath = found.LuaPath
	m.LuaCPath = found.LuaCPath
	m.Version = found.Version
	m.CAPaths = strings.Trim(os.Getenv("SSL_CERT_FILE")+":"+os.Getenv("SSL_CERT_DIR"), ":")
	m.LuaDir, m.LuaBuild, m.OpenFiles = lua.Dir(p.Lua), lua.Build(), OpenFiles(c)
	return m, nil
}

// LogDir is the only folder in which the packaged units may write log files.
const LogDir = "/var/log/headgate"

// spareFiles are what a worker opens besides connections: logs, listeners, temporary files.
const spareFiles = 1024

// OpenFiles is worker_rlimit_nofile of a managed proxy: two for each connection (client and upstream), as
// far as this process may give them. An external proxy has its limit from its unit: 0.
func OpenFiles(c config.Config) int {
	if c.Proxy.Mode == config.External {
		return 0
	}
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return 0
	}
	return int(min(uint64(WantedFiles(c)), limit.Max)) //nolint:gosec // config keeps it positive, and the wanted number fits
}

// WantedFiles is what one worker opens when all its connections are in use.
func WantedFiles(c config.Config) int { return 2*c.Proxy.WorkerConnections + spareFiles }

// OwnAddresses are those of this host's interfaces as they are now, without loopback (which has a rule of its
// own): no upstream may point the gateway at itself.
func OwnAddresses() ([]netip.Addr, error) {
	list, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list the addresses of this host: %w", err)
	}
	var own []netip.Addr
	for _, a := range list {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil && !prefix.Addr().IsLoopback() {
			own = append(own, prefix.Addr().Unmap().WithZone(""))
		}
	}
	return own, nil
}
