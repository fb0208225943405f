package nginx_test

import (
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"regexp"
	"strings"
	"testing"

	"headgate/gateway/luastate"
	"headgate/gateway/nginxconf"
	"headgate/test/kit/goldenconf"
	"headgate/test/kit/product"
	"headgate/test/kit/search"
)

// The tests of package nginxconf compare its output with stored ("golden") versions of nginx.conf. Each of those must pass `nginx -t` with
// the installed nginx.
func TestGoldensPassNginxT(t *testing.T) {
	t.Parallel()
	for name, text := range goldenconf.Read(t, "../../../gateway/nginxconf/testdata") {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			layout := newTestLayout(t, dir)
			conf := adaptGoldenConfig(t, text, dir, layout)
			for _, d := range []string{"/run/proxy", "/run/temp", "/state", "/log"} {
				product.Must(t, os.MkdirAll(dir+d, 0o755))
			}
			writeCertificateFiles(t, dir+"/state/default.crt", dir+"/state/default.key", "default.invalid")
			writeBackendTLSFiles(t, conf, dir+"/run/tls")
			product.Must(t, os.WriteFile(dir+"/nginx.conf", []byte(conf), 0o600))
			out, err := exec.CommandContext(t.Context(), installedNginx(t).Binary, "-t", "-p", dir, "-c", dir+"/nginx.conf",
				"-e", dir+"/error.log").CombinedOutput()
			if err != nil {
				t.Errorf("%v\n%s", err, out)
			}
			// No warning is allowed, except that this machine's limit of open files is too low.
			if strings.Contains(string(out), "[warn]") && !strings.Contains(string(out), "open file resource limit") {
				t.Errorf("%s", out)
			}
		})
	}
}

func writeBackendTLSFiles(t *testing.T, conf, dir string) {
	t.Helper()
	product.Must(t, os.MkdirAll(dir, 0o755))
	// A name can occur several times. Each pass overwrites both the certificate and its key, so they always match.
	for _, m := range regexp.MustCompile(regexp.QuoteMeta(dir)+`/([0-9a-f]+)\.`).FindAllStringSubmatch(conf, -1) {
		name := dir + "/" + m[1]
		writeCertificateFiles(t, name+".pem", name+".key", "peer.invalid")
		writeCertificateFiles(t, name+".ca", name+".unused", "ca.invalid")
		if _, err := os.Stat(name + ".key"); err != nil {
			t.Fatal(err)
		}
	}
}

// adaptGoldenConfig makes a golden nginx.conf usable with the installed nginx, whose modules, Lua paths and features layout describes.
// The result keeps all its files below dir.
func adaptGoldenConfig(t *testing.T, text, dir string, layout nginxconf.Layout) string {
	t.Helper()
	conf := regexp.MustCompile(`(?m)^load_module .*\n`).ReplaceAllString(text, "")
	var loadModules strings.Builder
	for _, m := range layout.Modules {
		fmt.Fprintf(&loadModules, "load_module %q;\n", m)
	}
	// Remove the user and the group if they are unavailable. Only root can switch to another user.
	if _, err := user.Lookup("www-data"); err != nil || os.Geteuid() != 0 {
		conf = regexp.MustCompile(`(?m)^user .*\n`).ReplaceAllString(conf, "")
	} else if _, err := user.LookupGroup("headgate"); err != nil {
		conf = strings.ReplaceAll(conf, "user www-data headgate;", "user www-data;")
	}
	if layout.HTTP2Directive { // Turn "listen 443 ssl http2;" into "listen 443 ssl;" and "http2 on;".
		conf = regexp.MustCompile(`(?m)(^ *listen .* http2\b.*\n)+`).ReplaceAllStringFunc(conf, func(listens string) string {
			return strings.ReplaceAll(listens, " http2", "") + "http2 on;\n"
		})
	} else {
		conf = strings.ReplaceAll(conf, "    http2 on;\n", "")
	}
	if !layout.HTTP3 {
		conf = regexp.MustCompile(`(?m)^ *(listen .* quic reuseport|http3_.*);\n`).ReplaceAllString(conf, "")
	}
	conf = regexp.MustCompile(`lua_package_path .*;`).ReplaceAllString(conf,
		fmt.Sprintf("lua_package_path \"%s/?.lua;%s\";", layout.LuaDir, layout.LuaPath))
	conf = regexp.MustCompile(`lua_package_cpath .*;`).ReplaceAllString(conf, fmt.Sprintf("lua_package_cpath %q;", layout.LuaCPath))
	for from, to := range map[string]string{"/run/headgate": "/run", "/var/lib/headgate": "/state", "/var/log/headgate": "/log"} {
		conf = strings.ReplaceAll(conf, `"`+from, `"`+dir+to)
		conf = strings.ReplaceAll(conf, "unix:"+from, "unix:"+dir+to)
	}
	return loadModules.String() + conf
}

// Some Go constants are repeated in the Lua code and in nginx.conf: the version of the state's schema, the number of connection pools
// and the maximum size of a value. All copies must be equal.
func TestGoAndLuaConstantsAgree(t *testing.T) {
	for file, want := range map[string]string{
		"../../../lua/headgate/control/schema.lua":           fmt.Sprintf("NUMBER = %d ", luastate.Schema),
		"../../../gateway/nginxconf/testdata/nginx.conf":     fmt.Sprintf("schema = %d,", luastate.Schema),
		"../../../lua/headgate/upstream/keepalive_pools.lua": fmt.Sprintf(" %% %d\n", nginxconf.Pools),
		"../../../lua/headgate/control/record.lua":           fmt.Sprintf("MAX_VALUE_BYTES = %d,", luastate.MaxValueBytes),
	} {
		b, err := os.ReadFile(file)
		text := string(b)
		if strings.HasSuffix(file, ".lua") {
			text = search.NormalizeLua(text)
		}
		if err != nil || !strings.Contains(text, want) {
			t.Errorf("%s does not hold %q: %v", file, want, err)
		}
	}
}
