// Package render shows the configuration that the daemon would generate from folders of manifests, without running a proxy. The output
// is nginx.conf and the routing state that the daemon would push to nginx, with secrets redacted. `headgate render` prints it.
package render

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"headgate/api/admin"
	"headgate/component/acme"
	"headgate/config"
	"headgate/config/configmap"
	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/nginxconf"
	"headgate/gateway/redact"
	"headgate/internal/account"
	"headgate/internal/units"
	"headgate/lua"
	"headgate/sync/assemble"
	"headgate/sync/assemble/routing"
	"headgate/sync/nginx/defaultcert"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/source/manifests"
	"headgate/sync/source/pluginfolder"
)

// Output is the generated configuration and the problems found in the manifests.
type Output struct {
	NginxConf string          `json:"nginxConf"`
	State     json.RawMessage `json:"state"`
	Problems  []admin.Problem `json:"problems"`
	// NotValidated are regular expressions that only the proxy can check.
	NotValidated []string `json:"notValidated"`
	// NotResolved are the DNS names of ExternalName Services, which Render does not look up.
	NotResolved []string `json:"notResolved"`

	hosts, routes int
}

func (o Output) Errors() int {
	n := 0
	for _, problem := range o.Problems {
		if !problem.Warning {
			n++
		}
	}
	return n
}

func (o Output) Summary() string {
	return fmt.Sprintf("%s, %s", units.FormatCount(o.hosts, "host"), units.FormatCount(o.routes, "route"))
}

func (o Output) Notes() []string {
	var lines []string
	for _, problem := range o.Problems {
		lines = append(lines, problem.Line())
	}
	if n := len(o.NotValidated); n > 0 {
		lines = append(lines, fmt.Sprintf("%s not validated, because no proxy is available: %q",
			units.FormatCount(n, "regular expression"), o.NotValidated))
	}
	if n := len(o.NotResolved); n > 0 {
		lines = append(lines, fmt.Sprintf("%s not resolved: %q", units.FormatCount(n, "external name"), o.NotResolved))
	}
	return lines
}

// Render reads c.Manifests once. An error means that nothing could be rendered; a mistake in one object is listed as a problem.
func Render(ctx context.Context, c config.Config) (Output, error) {
	objects, err := manifests.Read(manifests.Config{Folders: c.Manifests}, time.Now())
	if err != nil {
		return Output{}, err
	}
	objects = pluginfolder.Read(ctx, c.PluginDir, c.StateDir, objects)
	// A user who cannot read the stored ACME certificates gets the output as if none had been issued yet.
	objects, _ = acme.WithStoredCertificates(assemble.PathsOf(c).ACME, objects)
	effective := configmap.Apply(c, objects, configmap.Kept{}, nil)
	c = effective.Config
	options := routing.BuildOptions(c)
	hostLayout := detectLayout(ctx, c)
	options.Firewall = assemble.Firewall(c, hostLayout) // the web application firewall depends on the installed modules
	builder := compose.New(options)
	result := builder.Build(objects, time.Now())
	uncheckedRegexes := result.UnvalidatedRegexes
	if len(uncheckedRegexes) > 0 {
		// Only nginx can validate regular expressions. Mark them as valid (no compile error) and build again, so that their routes are shown.
		compileErrors := make(map[string]string, len(uncheckedRegexes))
		for _, pattern := range uncheckedRegexes {
			compileErrors[pattern] = ""
		}
		builder.StoreRegexVerdicts(compileErrors)
		result = builder.Build(objects, time.Now())
	}
	conf, err := nginxconf.Render(result.Model, hostLayout)
	if err != nil {
		return Output{}, err
	}
	output := Output{
		NginxConf: string(nginxconf.Redacted(conf.Text, redact.Blank)),
		State:     luastate.Concealed(luastate.NewEncoder().Encode(result.Model), redact.Blank),
		Problems:  []admin.Problem{}, NotValidated: slices.Clone(uncheckedRegexes), NotResolved: result.ExternalNames,
		hosts: len(result.Model.Hosts),
	}
	for i, pattern := range uncheckedRegexes {
		output.NotValidated[i] = redact.Pattern(pattern) // a pattern for anything but a URL path may contain a token
	}
	for _, host := range result.Model.Hosts {
		output.routes += len(host.Routes)
	}
	for _, problem := range routing.WithProblems(result, effective.Problems).Problems {
		output.Problems = append(output.Problems, assemble.Problem(problem))
	}
	return output, nil
}

func detectLayout(ctx context.Context, c config.Config) nginxconf.Layout {
	paths := assemble.PathsOf(c)
	machine := assemble.Machine{
		LuaPath: "/usr/share/lua/5.1/?.lua", LuaCPath: "/usr/lib/x86_64-linux-gnu/lua/5.1/?.so",
		Modules: []string{"/usr/lib/nginx/modules/ndk_http_module.so", "/usr/lib/nginx/modules/ngx_http_lua_module.so"},
		LuaDir:  lua.Dir(paths.Lua), LuaBuild: lua.Build(),
		Certificate: defaultcert.Files{Certificate: filepath.Join(c.StateDir, "default.crt"), Key: filepath.Join(c.StateDir, "default.key")},
	}
	search := assemble.NginxSearch(c)
	if a, ok := account.Find("", account.Daemon); ok && os.Geteuid() == 0 {
		search.RunAs = a.Credential()
	}
	if found, err := nginxproc.Detect(ctx, search); err == nil {
		machine.Features = found.Features
		machine.Modules = found.Modules
		machine.LuaPath = found.LuaPath
		machine.LuaCPath = found.LuaCPath
	}
	if worker, err := assemble.LookupWorkerAccount(c); err == nil {
		machine.Worker = worker
	}
	return assemble.Layout(c, paths, machine)
}
