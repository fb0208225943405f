package doctor

import (
	"context"
	"errors"
	"io/fs"

	"headgate/component/acme"
	"headgate/component/acme/dns01"
)

// acmeFiles reads the files that acme names. The daemon needs most of them only for an order, which may be months away.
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
	for _, f := range [][2]string{{"eab.keyFile", a.EAB.KeyFile}, {"dns.rfc2136.keyFile", a.DNS.RFC2136.KeyFile}, {"dns.cloudflareTokenFile", a.DNS.CloudflareTokenFile}} {
		if f[1] != "" {
			_, err := dns01.ReadCredential(f[1])
			judge(f[0], err)
			r.secretFile(f[1], "a credential")
		}
	}
}
