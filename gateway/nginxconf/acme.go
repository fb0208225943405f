package nginxconf

import "path/filepath"

// ACMESocket belongs to the daemon (component/acme). It lies beside the folder of the control socket, which is the proxy's.
const ACMESocket = "acme.sock"

func (c conf) acme(w *writer) {
	if c.settings.ACME {
		w.lines("acme = true,")
	}
	if c.settings.ACMEByTLS {
		c.assignValue(w, "acme_socket", path{filepath.Join(filepath.Dir(filepath.Dir(c.control.text)), ACMESocket)})
	}
}
