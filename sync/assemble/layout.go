package assemble

import (
	"headgate/config"
	"headgate/gateway/filter"
	"headgate/gateway/nginxconf"
	"headgate/sync/nginx/defaultcert"
	"headgate/sync/nginx/nginxproc"
)

// Machine is what was found on this host.
type Machine struct {
	Version           string // of nginx
	Features          nginxproc.Features
	Modules           []string
	LuaPath, LuaCPath string
	LuaDir, LuaBuild  string // of the Lua files that were written
	Worker            Account
	OpenFiles         int
	CAPaths           string // see nginxconf.Layout
	Certificate       defaultcert.Files
}

// Layout is what nginx.conf needs to know about this host.
func Layout(c config.Config, p Paths, m Machine) nginxconf.Layout {
	format := nginxconf.AccessLogCombined
	if c.AccessLog.Format == config.JSONLines {
		format = nginxconf.AccessLogJSON
	}
	pid := p.PID
	if c.Proxy.Mode == config.External {
		// The path is on nginx's command line instead. The daemon's nginx -t would write the file, and its user may not.
		pid = ""
	}
	return nginxconf.Layout{
		Daemon:         c.Proxy.Mode == config.External, // nginx heeds USR2 and WINCH then
		HTTP2Directive: m.Features.HTTP2Directive, HTTP3: m.Features.HTTP3, NoThreads: m.Features.NoThreads, Modules: m.Modules, NginxVersion: m.Version,
		ModSecurity: m.Features.ModSecurity, CoreRules: m.Features.CoreRules, Brotli: m.Features.Brotli,
		User: m.Worker.User, Group: m.Worker.Group,
		OpenFiles: m.OpenFiles, InGroup: c.InGroup(), CAPaths: m.CAPaths,
		PIDFile: pid, TempDir: p.Temp, ControlSocket: p.ControlSocket,
		ErrorLog: p.ErrorLog, ErrorQueue: p.ErrorQueue, StateLog: p.StateLog, TLSDir: p.TLS,
		AccessLog: accessLog(c), AccessLogFormat: format,
		LuaDir: m.LuaDir, LuaBuild: m.LuaBuild, LuaPath: m.LuaPath, LuaCPath: m.LuaCPath,
		DefaultCertificate: m.Certificate.Certificate, DefaultKey: m.Certificate.Key,
		ExplicitRetries: c.IsExplicitDefault(config.NextUpstreamKey),
	}
}

// Firewall says what the proxy of a layout has of ModSecurity, and how the configuration uses it.
func Firewall(c config.Config, l nginxconf.Layout) filter.FirewallOptions {
	return filter.FirewallOptions{
		HasModule: l.ModSecurity != "", HasCoreRules: l.CoreRules != "", Required: c.ModSecurity.Required, Block: c.ModSecurity.Block,
	}
}

// ProxyUnit runs nginx when proxy.mode is external.
const ProxyUnit = "headgate-proxy.service"
