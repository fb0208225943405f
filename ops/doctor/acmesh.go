package doctor

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"

	"headgate/component/acme/dns01"
	"headgate/config"
)

// checkAcmeSh checks that the daemon can use one of acme.sh's DNS provider scripts for DNS-01 challenges. It reads the scripts but never
// runs them, because the check usually runs as root and must not change a DNS zone.
func (r *checker) checkAcmeSh(settings config.AcmeSh) {
	credentials := r.checkAcmeShCredentials(settings.CredentialsFile)
	linesBefore := len(r.lines)
	installed, err := dns01.FindAcmeSh(settings)
	var script []byte
	if err == nil {
		script, err = os.ReadFile(installed.Script)
	}
	if errors.Is(err, fs.ErrPermission) {
		r.warn("%v", err).fix("run headgate check as root, or correct the file's mode")
		return
	} else if err != nil {
		r.fail("%v", err).fix("install acme.sh (apt install acme.sh, or unpack it in /opt), and correct the setting")
		return
	}
	if r.checkVisibleToDaemon(installed.Program, "the program acme.sh") {
		r.checkVisibleToDaemon(installed.Script, "the script of the DNS provider")
	}
	scriptMentions := func(word string) bool { return regexp.MustCompile(`\b` + regexp.QuoteMeta(word) + `\b`).Match(script) }
	// acme.sh calls these two functions of a provider's script to add and remove the DNS record.
	for _, function := range []string{settings.Provider + "_add", settings.Provider + "_rm"} {
		if !scriptMentions(function) {
			r.fail("acme.dns.acmeSh.provider: %s does not define the function %s", installed.Script, function).fix("install acme.sh again")
		}
	}
	usesSomeCredential := slices.ContainsFunc(credentials, func(v dns01.Variable) bool { return scriptMentions(v.Name) })
	if len(credentials) > 0 && !usesSomeCredential {
		r.warn("acme.dns.acmeSh.credentialsFile: %s uses none of the variables in %s", installed.Script, settings.CredentialsFile).
			fix("set the variables that are listed at the top of that script; their names are case-sensitive")
	}
	r.checkAcmeShTools(settings.Provider)
	if len(r.lines) == linesBefore {
		r.ok("acme.sh has the DNS provider %s, in %s", settings.Provider, filepath.Dir(installed.Script))
	}
}

func (r *checker) checkAcmeShCredentials(path string) []dns01.Variable {
	if path == "" {
		return nil // some providers get their credentials from the cloud that the host runs in
	}
	credentials, err := dns01.ReadVariables(path)
	if errors.Is(err, fs.ErrPermission) {
		r.warn("acme.dns.acmeSh.credentialsFile: %v", err).fix("run headgate check as root, or correct the file's mode")
	} else if err != nil {
		r.fail("acme.dns.acmeSh.credentialsFile: %v", err).fix("correct the file, or its path in the configuration")
	}
	if r.checkVisibleToDaemon(path, "the credentials of the DNS provider") {
		r.checkSecretFile(path, "a credential")
	}
	for _, v := range credentials {
		if file := v.File("/"); file != "" {
			r.checkVisibleToDaemon(file, "the file that "+v.Name+" names")
		}
	}
	return credentials
}

func (r *checker) checkAcmeShTools(provider string) {
	isInstalled := func(program string) bool {
		_, err := exec.LookPath(program)
		return err == nil
	}
	if provider == "dns_nsupdate" {
		if !isInstalled("nsupdate") {
			r.fail("dns_nsupdate of acme.sh needs the program nsupdate").
				fix("install bind9-dnsutils or bind-utils, or use acme.dns.rfc2136 instead")
		}
		return
	}
	if !isInstalled("curl") && !isInstalled("wget") {
		r.fail("acme.sh needs curl or wget to call the API of the DNS provider").fix("install curl")
	}
	if !isInstalled("openssl") {
		r.fail("acme.sh needs openssl to sign and encode its requests").fix("install openssl")
	}
}

func (r *checker) checkVisibleToDaemon(path, description string) bool {
	daemon, canCheck := r.daemonAccount()
	if !canCheck {
		return true
	}
	if folder := hiddenFromUnits(path); folder != "" {
		r.fail("the sandbox of headgate.service hides %s, so the daemon cannot read %s, %s", folder, path, description).
			fix("keep acme.sh in /opt or /usr, and its credentials in /etc/headgate")
		return false
	}
	return r.checkReadable(daemon, path, description)
}
