package nginx_test

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/sync/nginx/includes"
	"headgate/sync/nginx/nginxproc"
	"headgate/test/kit/product"
)

// newIncludeValidator returns a validator for include files that uses the real `nginx -t`.
func newIncludeValidator(t *testing.T) includes.Validator {
	t.Helper()
	nginx, err := nginxproc.Detect(t.Context(), nginxproc.Search{Binary: product.Proxy()})
	product.Must(t, err)
	dir := product.PublicDir(t)
	layout := nginxconf.Layout{
		Modules: nginx.Modules, PIDFile: dir + "/nginx.pid", TempDir: dir, ControlSocket: dir + "/control.sock", ErrorLog: "stderr",
		LuaDir: dir, LuaBuild: "0", TLSDir: dir + "/tls",
	}
	proxy := nginxproc.New(nginxproc.Config{
		Binary: nginx.Binary, Prefix: dir, Conf: dir + "/nginx.conf", FilesDir: layout.TLSDir, Sockets: layout.Sockets(),
	})
	// headgate refuses a group-writable folder. t.TempDir makes one under umask 002, the default for users on Debian 13.
	includesDir := product.PublicDir(t)
	return includes.Validator{Dir: includesDir, Layout: layout, Test: proxy.Test, Model: &model.Model{
		Settings:  model.Settings{WorkerConnections: 64, StateMemoryBytes: 1 << 20, ClientBodyTimeout: time.Minute},
		Listeners: []model.Listener{{Scheme: model.HTTP, Address: netip.MustParseAddrPort(product.FreeAddress(t))}},
	}}
}

// An invalid include file must keep its last good version, while the valid files take effect.
func TestIncludesAreValidatedIndividually(t *testing.T) {
	t.Parallel()
	type files map[string]string
	validator := newIncludeValidator(t)
	const site, header = "map $host $site { default 1; }", "add_header X-Site $site;"
	good := files{"http/a.conf": site, "server/b.conf": header}
	var lastGood includes.Set
	for _, step := range []struct {
		name    string
		written files // all files on disk in this step; those of the previous step are deleted
		want    files // the files in use after the step
		refused []string
	}{
		{name: "no files", want: files{}},
		{
			name:    "only files with the suffix count",
			written: files{"http/a.conf": site, "server/b.conf": header, "http/a.conf~": "x", "http/.#a.conf": "x", "c.conf": ""}, want: good,
			refused: []string{"c.conf: it is not in the folder of an nginx context; move it to one of the folders main, http, server and location"},
		},
		// http/a.conf is deleted, but server/b.conf still uses its variable $site.
		{
			name: "a file that another one needs", written: files{"server/b.conf": header}, want: good,
			refused: []string{`http/a.conf was removed, but is still in use: unknown "site" variable`},
		},
		{
			name: "mistakes of all kinds",
			written: files{
				"http/a.conf": site + "\n}", "http/b.conf": "\nsendfile off;", "http/c d.conf": "", "main/open.conf": "",
				"server/b.conf":   "\n\nadd_header X ${other};",
				"location/a.conf": "if ($arg_a) {\nadd_header A b;\n}", "location/good.conf": "deny 192.0.2.1;",
			},
			want: files{"http/a.conf": site, "server/b.conf": header, "location/good.conf": "deny 192.0.2.1;"},
			refused: []string{
				"main/open.conf: users other than root may change it; run chown root and chmod go-w on it",
				`http/a.conf: line 2: unexpected "}"; remove it`,
				`http/c d.conf: the name of the file is not valid; write letters, digits and "._-"`,
				`location/a.conf: line 2: "add_header" is not allowed here: it would replace headgate's own or have no effect; ` +
					`move it to the folder server`,
				`http/b.conf: line 2: "sendfile" directive is duplicate; to override headgate's value, move it to the folder server`,
				`server/b.conf: line 3: unknown "other" variable`,
			},
		},
		// Deleting both http/a.conf and server/b.conf is valid, and must take effect although the new file is invalid.
		{
			name: "removals that depend on each other, beside a mistake", written: files{"main/a.conf": "nonsense;"}, want: files{},
			refused: []string{`main/a.conf: line 1: unknown directive "nonsense"`},
		},
	} {
		product.Must(t, os.RemoveAll(validator.Dir))
		for name, text := range step.written {
			path := filepath.Join(validator.Dir, name)
			product.Must(t, os.MkdirAll(filepath.Dir(path), 0o755))
			product.Must(t, os.WriteFile(path, []byte(text), 0o644))
			if strings.HasSuffix(name, "open.conf") {
				product.Must(t, os.Chmod(path, 0o664)) // group-writable, which is not allowed
			}
		}
		result := validator.Accept(t.Context(), lastGood)
		refused := result.Refused
		for i := range refused {
			refused[i] = strings.ReplaceAll(refused[i], validator.Dir+"/", "")
		}
		// Pass the last good versions to the next step through the state file, as a restart of the daemon would.
		state := filepath.Join(t.TempDir(), "includes.json")
		product.Must(t, result.LastGood.Save(state))
		loaded, err := includes.Load(state)
		product.Must(t, err)
		got := files{}
		for _, i := range loaded {
			got[string(i.Context)+"/"+i.Name] = string(i.Text)
		}
		if diff := cmp.Diff(step.want, got) + cmp.Diff(step.refused, refused); diff != "" {
			t.Errorf("%s (-want +got):\n%s", step.name, diff)
		}
		lastGood = loaded
	}
}

// nginx can reject a file that used to be valid, here because the folder of its log is gone. Dropping the file must not drop its access
// control. If the file restricts access only with allow and deny, those directives are kept. With any other restriction, such as
// auth_basic, all requests get 503.
func TestAccessControlOfAMissingIncludeFailsClosed(t *testing.T) {
	t.Parallel()
	type files map[string]string
	contents := func(set includes.Set) files {
		got := files{}
		for _, i := range set {
			got[string(i.Context)+"/"+i.Name] = string(i.Text)
		}
		return got
	}
	// Each key holds the directives of server/site.conf. Each value holds the files that must be in use once nginx rejects that file.
	for text, want := range map[string]files{
		"add_header X-Edge a;":           {},
		"deny 192.0.2.31; allow all;":    {"server/site.conf": "deny 192.0.2.31;\nallow all;\n"},
		"deny 192.0.2.31; auth_basic a;": {"location/--closed.conf": "return 503;\n"},
	} {
		validator := newIncludeValidator(t)
		logs := product.PublicDir(t)
		product.Must(t, os.Mkdir(validator.Dir+"/server", 0o755))
		product.Must(t, os.WriteFile(validator.Dir+"/server/site.conf", []byte("access_log "+logs+"/own.log;\n"+text), 0o644))
		good := validator.AcceptFirst(t.Context())
		if len(good.Files) != 1 || len(good.Unusable) > 0 {
			t.Fatalf("%s: %+v", text, good)
		}

		product.Must(t, os.RemoveAll(logs))
		afterReboot := validator.Accept(t.Context(), good.LastGood)
		onNewHost := validator.AcceptFirst(t.Context())
		for _, result := range []includes.Result{afterReboot, onNewHost} {
			diff := cmp.Diff(want, contents(result.Files))
			remembersOriginal := result.LastGood.Equal(good.Files)
			if diff != "" || len(result.Unusable) != 1 || !remembersOriginal {
				t.Errorf("%s: unusable %q; files (-want +got):\n%s", text, result.Unusable, diff)
			}
		}
		product.Must(t, validator.Validate(t.Context(), afterReboot.Files))

		product.Must(t, os.Mkdir(logs, 0o755))
		if repaired := validator.Accept(t.Context(), afterReboot.LastGood); !repaired.Files.Equal(good.Files) || len(repaired.Unusable) > 0 {
			t.Errorf("%s: after the repair: %+v", text, repaired)
		}
	}
}
