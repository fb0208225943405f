package doctor

import (
	"context"
	"errors"
	"io/fs"

	"headgate/component/acme"
	"headgate/component/acme/dns01"
)

// checkACMEFiles checks the files that the acme section of the configuration refers to. The daemon reads most of them only when it
// orders a certificate, so a mistake could otherwise go unnoticed for months.
func (r *checker) checkACMEFiles(context.Context) {
	settings := r.Config.ACME
	if !settings.Enabled() {
		return
	}
	// A permission error is only a warning, because the user who runs the check may have fewer rights than the daemon.
	reportError := func(key string, err error) {
		if errors.Is(err, fs.ErrPermission) {
			r.warn("acme.%s: %v", key, err).fix("run headgate check as root, or correct the file's mode")
		} else if err != nil {
			r.fail("acme.%s: %v", key, err).fix("correct the file, or its path in the configuration")
		}
	}
	if settings.CAFile != "" {
		_, err := acme.ReadRoots(settings.CAFile)
		reportError("caFile", err)
		if daemon, ok := r.daemonAccount(); ok {
			r.checkReadable(daemon, settings.CAFile, "the root of the CA")
		}
	}
	if settings.DNS.Hook != "" {
		r.checkProgram("acme.dns.hook", settings.DNS.Hook)
	}
	if settings.DNS.AcmeSh.Provider != "" {
		r.checkAcmeSh(settings.DNS.AcmeSh)
	}
	for _, credential := range []struct{ key, path string }{
		{"eab.keyFile", settings.EAB.KeyFile},
		{"dns.rfc2136.keyFile", settings.DNS.RFC2136.KeyFile},
		{"dns.cloudflareTokenFile", settings.DNS.CloudflareTokenFile},
	} {
		if credential.path != "" {
			_, err := dns01.ReadCredential(credential.path)
			reportError(credential.key, err)
			r.checkSecretFile(credential.path, "a credential")
		}
	}
}
