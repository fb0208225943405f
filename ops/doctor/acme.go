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
func (r *run) acmeFiles(context.Context) {
	a := r.Config.ACME
	if !a.Enabled() {
		return
	}
	judge := func(key string, err error) {
		if errors.Is(err, fs.ErrPermission) {
			r.warn("run headgate check as root, or correct the file's mode", "acme.%s: %v", key, err)
		} else if err != nil {
			r.fail("correct the file, or its name", "acme.%s: %v", key, err)
		}
	}
	if a.CAFile != "" {
		_, err := acme.ReadRoots(a.CAFile)
		judge("caFile", err)
		if daemon, ok := r.daemon(); ok {
			r.readable(daemon, a.CAFile, "the root of the CA")
		}
	}
	if a.DNS.Hook != "" {
		r.program("acme.dns.hook", a.DNS.Hook)
	}
	if a.DNS.AcmeSh.Provider != "" {
		r.acmeSh(a.DNS.AcmeSh)
	}
	for _, credential := range []struct{ key, path string }{
		{"eab.keyFile", a.EAB.KeyFile},
		{"dns.rfc2136.keyFile", a.DNS.RFC2136.KeyFile},
		{"dns.cloudflareTokenFile", a.DNS.CloudflareTokenFile},
	} {
		if credential.path != "" {
			_, err := dns01.ReadCredential(credential.path)
			judge(credential.key, err)
			r.secretFile(credential.path, "a credential")
		}
	}
}
