package doctor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"headgate/component/proxyupdate"
	"headgate/config"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/internal/account"
	"headgate/sync/assemble"
	"headgate/sync/assemble/routing"
	"headgate/sync/nginx/nginxproc"
)

// This file holds the checks of the nginx installation for `headgate check` and `headgate doctor`.

const debianPackages = "nginx libnginx-mod-http-lua lua-resty-core lua-resty-lrucache lua-cjson"

func (r *checker) checkProxy(ctx context.Context) {
	if err := assemble.CheckBinary(r.Config.Proxy.Binary); err != nil {
		r.fail("%v", err).fix(r.installProxyFix())
		return
	}
	search := assemble.NginxSearch(r.Config)
	search.Root = r.Host.Root
	if nginxAccount, ok := r.accountForTestNginx(); ok {
		search.RunAs = nginxAccount.Credential()
	}
	nginx, err := nginxproc.Detect(ctx, search)
	if err != nil {
		r.fail("%v", err).fix(r.installProxyFix())
		return
	}
	name := "nginx"
	if nginx.OpenResty {
		name = "OpenResty"
	}
	modules := "with Lua built in"
	if len(nginx.Modules) > 0 {
		modules = "with " + strings.Join(nginx.Modules, ", ")
	}
	r.ok("%s %s (%s) %s; Lua files in %s and %s", name, nginx.Version, nginx.Binary, modules, nginx.LuaPath, nginx.LuaCPath)
	r.reportMissingFeatures(nginx)
	r.warnOfDelayedHeaders(nginx)
	r.reportBinaryChoice(nginx)
	r.checkStockServices()
	r.checkTempFolders()

	err = r.testNginxConf(ctx, nginx)
	confErr, isConfErr := errors.AsType[*nginxproc.ConfError](err)
	bindDenied := isConfErr && strings.Contains(confErr.Message, "bind()") && strings.Contains(confErr.Message, "Permission denied")
	switch {
	case err == nil:
		r.installedNginx = &nginx
		r.ok("nginx accepts the configuration that it would start with")
		r.checkTestWorker(ctx, nginx)
	case bindDenied && r.Host.UID != 0:
		// This may be harmless, because nginx may be started by another user. checkListeners reports whether the ports need privileges.
		r.warn("the full nginx configuration was not tested, because this user may not bind its ports").fix("run headgate check as root")
	case isConfErr:
		r.fail("%v", err).fix(r.fixForNginxError(confErr.Message))
	default:
		r.fail("the nginx configuration cannot be tested: %v", err).
			fix("check whether there is room in " + os.TempDir() + " and " + nginx.Binary + " -V runs")
	}
}

func (r *checker) reportMissingFeatures(nginx nginxproc.Installation) {
	for _, missing := range assemble.MissingFeatures(r.Config, nginx.Features) {
		r.warn("%s is on, but %s does not support %s: it serves %s only", missing.Key, nginx.Binary, missing.Feature, missing.Fallback).
			fix("install " + missing.RequiredSoftware + "; or turn off " + missing.Key)
	}
}

// warnOfDelayedHeaders reports a limitation of old nginx versions. `headgate check` omits it, because the configuration is not at fault.
func (r *checker) warnOfDelayedHeaders(nginx nginxproc.Installation) {
	if r.isDoctor && nginx.DelaysHTTP2Headers() {
		r.warn("nginx %s delays HTTP/2 response headers until the body begins, so a gRPC client that waits for metadata hangs",
			nginx.Version).
			fix("if you serve gRPC or event streams, install nginx 1.23 or newer (Debian 13 has 1.26), or OpenResty 1.25 or newer")
	}
}

func (r *checker) reportBinaryChoice(nginx nginxproc.Installation) {
	if pid := r.proxyPID(); pid != 0 && r.Config.Proxy.Mode == config.External {
		// nginx sets its command line to "nginx: master process BINARY ARGUMENTS".
		_, command, _ := strings.Cut(r.describeProcess(pid).commandLine, "master process ")
		runningBinary, _, _ := strings.Cut(command, " ")
		if runningBinary != "" && !nginxproc.SameProgram(runningBinary, nginx.Binary) {
			r.fail("%s is running (PID %d) instead of %s; a restart switches over without refusing requests", runningBinary, pid, nginx.Binary).
				fix("systemctl restart headgate-proxy headgate")
			return
		}
	}
	if len(nginx.Others) == 0 {
		return
	}
	others := strings.Join(nginx.Others, ", ")
	switch nginx.Reason {
	case nginxproc.IsConfigured:
		r.ok("%s is used instead of %s, because proxy.binary says so", nginx.Binary, others)
	case nginxproc.IsCurrent: // The binary was chosen only because it is already in use. Others[0] comes first in the search order.
		r.warn("%s is in use now, but after the next reboot the newly installed %s will be used", nginx.Binary, nginx.Others[0]).
			fix("set proxy.binary to the one that you want, and run systemctl restart headgate-proxy headgate")
	case nginxproc.IsFirst:
		r.ok("%s is used instead of %s: OpenResty is preferred to nginx, unless proxy.binary names another", nginx.Binary, others)
	}
}

func (r *checker) installProxyFix() string {
	if _, err := os.Stat(r.systemPath("/usr/bin/apt-get")); err == nil {
		return "apt-get install " + debianPackages
	}
	return "install OpenResty, or nginx with its Lua module, lua-resty-core, lua-resty-lrucache and lua-cjson; if they are elsewhere, " +
		"set proxy.binary, proxy.modules, proxy.luaPath and proxy.luaCPath"
}

func (r *checker) fixForNginxError(message string) string {
	switch {
	case strings.Contains(message, "is not binary compatible"):
		return "the module was built for another nginx: " + r.installProxyFix()
	case strings.Contains(message, "dlopen()"):
		return r.installProxyFix()
	case strings.Contains(message, "bind()"):
		return "see the findings about listeners in this report"
	case strings.Contains(message, `open() "`+assemble.LogDir+"/"):
		return "systemd-tmpfiles --create headgate.conf, which repairs " + assemble.LogDir + "; then headgate reload"
	case r.Config.AccessLog.Path != "" && strings.Contains(message, `open() "`+r.Config.AccessLog.Path):
		return "set accessLog.path to a file in " + assemble.LogDir + ", or create its folder and let the proxy write there"
	}
	return ""
}

func (r *checker) testNginxConf(ctx context.Context, nginx nginxproc.Installation) (err error) {
	dir, err := assemble.TemporaryFolder("headgate-check-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	testConfig := r.Config
	testConfig.StateDir = dir + "/state"
	testConfig.RuntimeDir = dir + "/run"
	paths := assemble.PathsOf(testConfig)
	// nginx may run as an unprivileged user, who can write only to paths.ProxyDir and paths.Temp. So put its PID file and its log there.
	paths.PID = filepath.Join(paths.ProxyDir, "nginx.pid")
	paths.ErrorLog = filepath.Join(paths.ProxyDir, "error.log")
	processConfig := nginxproc.Config{Prefix: testConfig.RuntimeDir, Conf: paths.Conf, Binary: nginx.Binary, Output: paths.Output}
	nginxAccount, dropPrivileges := r.accountForTestNginx()
	if dropPrivileges {
		stopSharing, err := nginxAccount.ShareNewFiles()
		if err != nil {
			return err
		}
		defer stopSharing()
		processConfig.RunAs = nginxAccount.Credential()
		// In managed mode, the daemon starts nginx itself, and assemble.Prepare would create folders that the unprivileged user cannot enter.
		// So switch to the mode External, in which nginx never runs as root.
		testConfig.Proxy.Mode = config.External
	}
	machine, err := assemble.Prepare(testConfig, paths, nginx, r.Host.Now())
	if err != nil {
		return err
	}
	layout := assemble.Layout(testConfig, paths, machine)
	layout.PIDFile = paths.PID
	conf, err := nginxconf.Render(&model.Model{Settings: routing.Settings(testConfig), Listeners: routing.Listeners(testConfig)}, layout)
	if err != nil {
		return err
	}
	if dropPrivileges {
		err := errors.Join(os.Chown(paths.ProxyDir, nginxAccount.UID, nginxAccount.GID), os.Chown(paths.Temp, nginxAccount.UID, nginxAccount.GID))
		if err != nil {
			return fmt.Errorf("make nginx's user the owner of its folders: %w", err)
		}
	}
	processConfig.Sockets = layout.Sockets()
	return nginxproc.New(processConfig).Test(ctx, nginxproc.Conf{Text: conf.Text})
}

// checkTestWorker starts a real worker, to find the Lua errors that `nginx -t` misses because it runs no Lua.
func (r *checker) checkTestWorker(ctx context.Context, nginx nginxproc.Installation) {
	trial := proxyupdate.Trial{Installation: nginx, User: r.Config.Proxy.User}
	if nginxAccount, dropPrivileges := r.accountForTestNginx(); dropPrivileges {
		trial.RunAs = &nginxAccount
	}
	missingFeatures, err := trial.Run(ctx)
	if err != nil {
		r.fail("%v", err).
			fix("install versions of nginx, its Lua module and lua-resty-core that belong together, before you restart or reboot")
		return
	}
	r.ok("a trial worker of this nginx responds to HTTP and HTTPS")
	for _, feature := range slices.Sorted(maps.Keys(missingFeatures)) {
		r.warn("%s", missingFeatures[feature]).fix("install a proxy that docs/start/install.md lists")
	}
}

// checkTempFolders checks that the running nginx still owns its temporary folders. Running `nginx -t` as root changes their owner.
func (r *checker) checkTempFolders() {
	proxyAccount, hasProxyAccount := account.Find(r.Host.Root, account.Proxy)
	_, usesPackageAccounts := r.daemonAccount()
	if !usesPackageAccounts || !hasProxyAccount || r.proxyPID() == 0 {
		return
	}
	paths := assemble.PathsOf(r.Config)
	for _, dir := range []string{paths.Temp, paths.Bodies} {
		if foreign, err := nginxproc.EntriesNotOwnedBy(dir, proxyAccount.UID); err == nil && len(foreign) > 0 {
			r.fail("%s in %s belong to another user than nginx's (%s): requests with large bodies are answered with 500",
				joinFirstFew(foreign), dir, proxyAccount.Name).
				fix("headgate proxy repair")
		}
	}
}

// checkStockServices warns if the service that comes with the nginx or OpenResty package would take port 80 at the next boot.
// headgate's package normally prevents that with a systemd drop-in.
func (r *checker) checkStockServices() {
	for _, name := range []string{"nginx.service", "openresty.service"} {
		r.checkStockService(name)
	}
}

func (r *checker) checkStockService(name string) {
	dropIn := "/systemd/system/" + name + ".d/50-headgate.conf"
	if _, err := os.Lstat(r.systemPath("/etc/systemd/system/multi-user.target.wants/" + name)); err != nil {
		return
	}
	// headgate's package installs the drop-in in /usr/lib. A file of the same name in /etc would override it, and so turn it off.
	_, dropInErr := os.Stat(r.systemPath("/usr/lib" + dropIn))
	_, overrideErr := os.Lstat(r.systemPath("/etc" + dropIn))
	hasDropIn, isOverridden := dropInErr == nil, overrideErr == nil
	if hasDropIn && !isOverridden {
		return
	}
	for _, l := range routing.Listeners(r.Config) {
		if l.Address.Port() == stockPort {
			r.warn("%s is enabled and takes port %d when this host boots", name, stockPort).fix("systemctl disable --now " + name)
			return
		}
	}
}

// stockPort is the port in the default configurations of nginx and OpenResty.
const stockPort = 80
