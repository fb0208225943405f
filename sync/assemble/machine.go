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

// Account is the Unix user of nginx's workers. The zero value means that nginx does not start as root, and so does not switch users.
type Account struct {
	User, Group string
	UID, GID    int
}

func defaultWorkerUsers() []string { return []string{"www-data", "nginx", "nobody"} }

// LookupWorkerAccount returns the account of nginx's workers: proxy.user if it is set, or else the distribution's user for nginx.
//
// Only an nginx that starts as root can switch users. So if the daemon is not root, the result depends on proxy.mode:
//   - Managed: the daemon starts nginx, and the result is the zero value.
//   - External: systemd starts nginx. The result is proxy.user if that is set, and otherwise the zero value.
func LookupWorkerAccount(c config.Config) (Account, error) {
	isRoot := os.Geteuid() == 0
	isExternalWithUser := c.Proxy.Mode != config.Managed && c.Proxy.User != ""
	if !isRoot && !isExternalWithUser {
		return Account{}, nil
	}
	names := defaultWorkerUsers()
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
		uid, uidErr := strconv.Atoi(u.Uid)
		gid, gidErr := strconv.Atoi(u.Gid)
		if errors.Join(uidErr, gidErr) == nil {
			return Account{User: u.Username, Group: g.Name, UID: uid, GID: gid}, nil
		}
	}
	if c.Proxy.User != "" {
		return Account{}, fmt.Errorf("proxy.user: there is no user %q with a group on this host: create it, or write another", c.Proxy.User)
	}
	return Account{}, fmt.Errorf("none of the users %v exists on this host: write proxy.user", names)
}

type folderSpec struct {
	configKey     string // the configuration key to name in errors
	path          string
	mode          fs.FileMode
	ownedByWorker bool
}

// MakeFolders creates the state and runtime folders. Their permissions let nginx's workers use their own folders, and keep other users
// away from the sockets. Existing folders keep their contents.
func MakeFolders(c config.Config, p Paths, worker Account) error {
	folders := []folderSpec{
		{configKey: "stateDir", path: c.StateDir, mode: 0o750},
		{configKey: "runtimeDir", path: c.RuntimeDir, mode: 0o755}, // the workers must be able to traverse it
		{configKey: "runtimeDir", path: p.Lua, mode: 0o755},
		// nginx makes its sockets world-writable, so their folder has to protect them.
		{configKey: "runtimeDir", path: p.ProxyDir, mode: 0o750, ownedByWorker: true},
		{configKey: "runtimeDir", path: p.Temp, mode: 0o700, ownedByWorker: true},
	}
	if c.Proxy.Mode == config.External {
		// nginx buffers request bodies in this folder. In the mode Managed, Prepare creates the folder later.
		folders = append(folders, folderSpec{configKey: "stateDir", path: p.Bodies, mode: 0o750, ownedByWorker: true})
	}
	for _, f := range folders {
		if err := os.MkdirAll(f.path, f.mode); err != nil {
			return fmt.Errorf("%s: the folder %s cannot be created: %w: choose a folder that this user can create and write to",
				f.configKey, f.path, err)
		}
		isRoot := os.Geteuid() == 0
		if isRoot {
			if err := f.setModeAndOwner(worker); err != nil {
				return err
			}
		} else if f.ownedByWorker && c.Proxy.Mode == config.External {
			// Only root can give the folder to the workers' user, so they get access through the group instead.
			if err := makeGroupWritable(f.path); err != nil {
				return fmt.Errorf("%s: make the folder writable for the proxy: %w", f.configKey, err)
			}
		}
	}
	return nil
}

func (f folderSpec) setModeAndOwner(worker Account) error {
	err := os.Chmod(f.path, f.mode)
	if errors.Is(err, unix.EROFS) {
		return nil // The file system is read-only. Each component reports its own write errors.
	}
	if err != nil {
		return fmt.Errorf("%s: set the permissions of the folder: %w", f.configKey, err)
	}
	if f.ownedByWorker && worker.User != "" {
		if err := os.Chown(f.path, worker.UID, os.Getegid()); err != nil {
			return fmt.Errorf("%s: change the owner of the folder to %s: %w", f.configKey, worker.User, err)
		}
	}
	return nil
}

// makeGroupWritable gives a folder's group full access if the folder has inherited the set-group-ID bit. That is the case in a
// packaged installation, where nginx and the daemon are different users of one group.
//
// It would be simpler to let systemd create these folders for nginx, with RuntimeDirectory= and StateDirectory=, but that is not safe.
// The daemon's user could replace a folder with a symlink to /etc, and systemd, which runs as root, would then give /etc to nginx.
func makeGroupWritable(path string) error {
	const groupRWX = 0o070
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if info.Mode()&fs.ModeSetgid == 0 || info.Mode()&groupRWX == groupRWX {
		return nil
	}
	err = os.Chmod(path, info.Mode()|groupRWX)
	if errors.Is(err, fs.ErrPermission) {
		// There are two harmless causes. nginx may already own the folder. Or the daemon's systemd unit forbids a chmod with the
		// set-group-ID bit (RestrictSUIDSGID=), and `headgate proxy bootstrap` sets the mode instead.
		return nil
	}
	return err
}

// CheckBinary returns an error unless path, the value of proxy.binary, is empty or an executable file.
func CheckBinary(path string) error {
	if path == "" {
		return nil
	}
	const remedy = "write the path of nginx or OpenResty, such as /usr/sbin/nginx, or remove the setting so that headgate searches for it"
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

// NginxSearch returns the options for finding the nginx binary. If several are installed, the search prefers the one for which the running
// nginx.conf was written, because another binary would not understand that file.
func NginxSearch(c config.Config) nginxproc.Search {
	s := nginxproc.Search{Binary: c.Proxy.Binary, Modules: c.Proxy.Modules, LuaPath: c.Proxy.LuaPath, LuaCPath: c.Proxy.LuaCPath}
	// The owner of the runtime folder could have replaced BinaryPathFile with a symlink to a secret. This process may be root, so it reads the
	// file with only the rights of that owner.
	if text, err := account.ReadAsFolderOwner(PathsOf(c).BinaryPathFile); err == nil {
		s.Current = strings.TrimSpace(string(text))
	}
	return s
}

// Prepare creates the files that nginx needs before it can start: folders, the default certificate and the Lua code.
func Prepare(c config.Config, p Paths, installation nginxproc.Installation, now time.Time) (Machine, error) {
	var machine Machine
	var err error
	if machine.Worker, err = LookupWorkerAccount(c); err != nil {
		return machine, err
	}
	if err := MakeFolders(c, p, machine.Worker); err != nil {
		return machine, err
	}
	if machine.Certificate, err = defaultcert.Ensure(c.StateDir, now); err != nil {
		return machine, err
	}
	if err := ShareErrorQueue(p.ErrorQueue); err != nil {
		return machine, err
	}
	if c.Proxy.Mode == config.Managed {
		// nginx still works if the bodies stay in memory, so that error is ignored.
		if err := PlaceBodies(p, machine.Worker); err != nil && !errors.Is(err, ErrBodiesInMemory) {
			return machine, err
		}
	}
	if err := lua.Write(p.Lua); err != nil {
		return machine, err
	}
	if err := statefile.Write(p.BinaryPathFile, []byte(installation.Binary+"\n"), 0o644); err != nil {
		return machine, fmt.Errorf("runtimeDir: record the path of the proxy's binary: %w", err)
	}
	machine.Features = installation.Features
	machine.Modules = installation.Modules
	machine.LuaPath = installation.LuaPath
	machine.LuaCPath = installation.LuaCPath
	machine.Version = installation.Version
	machine.CAPaths = strings.Trim(os.Getenv("SSL_CERT_FILE")+":"+os.Getenv("SSL_CERT_DIR"), ":")
	machine.LuaDir = lua.Dir(p.Lua)
	machine.LuaBuild = lua.Build()
	machine.OpenFiles = OpenFilesLimit(c)
	return machine, nil
}

// LogDir is the only folder in which the packaged units may write log files.
const LogDir = "/var/log/headgate"

// spareFiles is the number of file descriptors that a worker needs for logs, listeners and temporary files.
const spareFiles = 1024

// OpenFilesLimit returns worker_rlimit_nofile for a managed proxy: RequiredFileDescriptors, capped at this process's hard limit.
// It returns 0 for an external proxy, which gets its limit from its systemd unit.
func OpenFilesLimit(c config.Config) int {
	if c.Proxy.Mode == config.External {
		return 0
	}
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return 0
	}
	// The conversions cannot overflow, because RequiredFileDescriptors is a positive int.
	return int(min(uint64(RequiredFileDescriptors(c)), limit.Max))
}

// RequiredFileDescriptors returns how many file descriptors a fully loaded worker needs. Each connection needs two: client and upstream.
func RequiredFileDescriptors(c config.Config) int { return 2*c.Proxy.WorkerConnections + spareFiles }

// OwnAddresses returns the current IP addresses of this host's interfaces. Upstreams must not use them, because the gateway would
// proxy to itself. Loopback addresses are left out, because upstreams.allowLoopback controls them separately.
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
