package assemble

import (
	"headgate/config"
	"headgate/gateway/filter"
	"headgate/gateway/nginxconf"
	"headgate/sync/assemble/routing"
	"headgate/sync/nginx/defaultcert"
	"headgate/sync/nginx/nginxproc"
)

// Machine describes the nginx installation of this host, and the files that Prepare has created for it.
type Machine struct {
	Version           string // nginx's version
	Features          nginxproc.Features
	Modules           []string
	LuaPath, LuaCPath string // the search paths for Lua modules and for C modules
	LuaDir, LuaBuild  string // the folder and the build ID of headgate's Lua files
	Worker            Account
	OpenFiles         int    // worker_rlimit_nofile, or 0 to keep the inherited limit
	CAPaths           string // $SSL_CERT_FILE and $SSL_CERT_DIR, joined by ":"
	Certificate       defaultcert.Files
}

// Layout returns the host-specific values for rendering nginx.conf: paths, modules and the workers' user.
func Layout(c config.Config, p Paths, m Machine) nginxconf.Layout {
	format := nginxconf.AccessLogCombined
	if c.AccessLog.Format == config.JSONLines {
		format = nginxconf.AccessLogJSON
	}
	pid := p.PID
	if c.Proxy.Mode == config.External {
		// In external mode, systemd starts nginx and the PID file is set on the command line. If nginx.conf named the file, the daemon's
		// `nginx -t` would try to write it, which the daemon's user may not do.
		pid = ""
	}
	return nginxconf.Layout{
		Daemon:         c.Proxy.Mode == config.External, // nginx handles the upgrade signals USR2 and WINCH when daemonized
		HTTP2Directive: m.Features.HTTP2Directive, HTTP3: m.Features.HTTP3, NoThreads: m.Features.NoThreads, Modules: m.Modules,
		ModSecurity: m.Features.ModSecurity, CoreRules: m.Features.CoreRules, Brotli: m.Features.Brotli,
		User: m.Worker.User, Group: m.Worker.Group,
		InGroup:   c.InGroup(),
		OpenFiles: m.OpenFiles, CAPaths: m.CAPaths,
		PIDFile: pid, TempDir: p.Temp, ControlSocket: p.ControlSocket,
		ErrorLog: p.ErrorLog, ErrorQueue: p.ErrorQueue, StateLog: p.StateLog, TLSDir: p.TLS,
		AccessLog: routing.AccessLogPath(c), AccessLogFormat: format,
		LuaDir: m.LuaDir, LuaBuild: m.LuaBuild, LuaPath: m.LuaPath, LuaCPath: m.LuaCPath,
		DefaultCertificate: m.Certificate.Certificate, DefaultKey: m.Certificate.Key,
		// By default, Gateway API routes do not retry a request after a read timeout. They do if the administrator has written
		// upstreams.nextUpstream into headgate.yaml. The value alone does not show that if it equals the default, so pass this flag too.
		ExplicitRetries: c.IsExplicitDefault(config.NextUpstreamKey),
	}
}

// Firewall returns the options of the web application firewall: whether ModSecurity and its Core Rule Set are installed, and how they
// are configured.
func Firewall(c config.Config, l nginxconf.Layout) filter.FirewallOptions {
	return filter.FirewallOptions{
		HasModule: l.ModSecurity != "", HasCoreRules: l.CoreRules != "", Required: c.ModSecurity.Required, Block: c.ModSecurity.Block,
	}
}

// ProxyUnit is the systemd unit that runs nginx when proxy.mode is external.
const ProxyUnit = "headgate-proxy.service"
