package doctor

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/config"
)

// installFakeAcmeSh creates a fake installation of the ACME client acme.sh in a temporary folder, and returns that folder. It has
// three DNS provider scripts, of which dns_half lacks the function that removes a record. The credentials are written to dns.env. PATH
// is changed so that it contains only the given programs.
func installAcmeSh(t *testing.T, credentials string, programs ...string) string {
	t.Helper()
	files := map[string]string{
		"share/acme.sh":                "",
		"share/dnsapi/dns_shop.sh":     "dns_shop_add() { call $SHOP_Token; }\ndns_shop_rm() { :; }\n",
		"share/dnsapi/dns_half.sh":     "dns_half_add() { call $SHOP_Token; }\n",
		"share/dnsapi/dns_nsupdate.sh": "dns_nsupdate_add() { call $SHOP_Token; }\ndns_nsupdate_rm() { :; }\n",
		"dns.env":                      credentials,
	}
	for _, program := range programs {
		files["bin/"+program+"@"] = "../share/acme.sh" // a trailing "@" creates a symlink
	}
	root := host(t, files)
	if err := os.Chmod(filepath.Join(root, "share/acme.sh"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", filepath.Join(root, "bin"))
	return root
}

func TestAcmeSh(t *testing.T) {
	const token = "SHOP_Token=secret"
	all := []string{"acme.sh", "curl", "openssl"}
	for name, c := range map[string]struct {
		provider, credentials string
		programs              []string
		want                  string // one finding per line, as "verdict message"; "…" stands for omitted text
	}{
		"all is well":          {"dns_shop", token, all, "ok acme.sh has the DNS provider dns_shop, in …share/dnsapi"},
		"not installed":        {"dns_shop", token, nil, "fail acme.dns.acmeSh.program: acme.sh is not in PATH"},
		"an unknown provider":  {"dns_shpo", token, all, "fail acme.dns.acmeSh.provider: there is no dns_shpo.sh in "},
		"a damaged script":     {"dns_half", token, all, "fail …does not define the function dns_half_rm"},
		"only the token":       {"dns_shop", "secret", all, "fail acme.dns.acmeSh.credentialsFile: …line 1: write NAME=value\nok acme.sh"},
		"a misspelt variable":  {"dns_shop", "SHOP_TOKEN=secret", all, "warn …uses none of the variables"},
		"no curl":              {"dns_shop", token, []string{"acme.sh", "openssl"}, "fail acme.sh needs curl or wget"},
		"a missing DNS client": {"dns_nsupdate", token, all, "fail …needs the program nsupdate"},
	} {
		t.Run(name, func(t *testing.T) {
			root := installAcmeSh(t, c.credentials, c.programs...)
			r := subject(t, root)
			r.Config.ACME.Email = "ops@example.com"
			r.Config.ACME.DNS.AcmeSh = config.AcmeSh{Provider: c.provider, CredentialsFile: filepath.Join(root, "dns.env")}
			r.acmeFiles(t.Context())
			says(t, r, strings.Split(c.want, "\n")...)
		})
	}
}

// The installer of acme.sh puts it into /root/.acme.sh, where root can run it but the daemon cannot.
func TestAcmeShThatTheSandboxHides(t *testing.T) {
	r := packaged(t)
	root := installAcmeSh(t, "", "acme.sh", "curl", "openssl")
	r.acmeSh(config.AcmeSh{Provider: "dns_shop"})
	want := "fail the daemon (user headgate) cannot read …acme.sh"
	if hiddenFromUnits(root) != "" { // the systemd sandbox hides /tmp, where the test's folder usually is
		want = "fail the sandbox of headgate.service hides …acme.sh -> keep acme.sh in /opt"
	}
	says(t, r, want)
}
