package nginxconf

// sharesTickets reports whether this host uses the same TLS session ticket keys as the other gateway hosts in its group,
// so that clients can resume a session on any of them. Lua installs the keys (tickets.lua).
func (c conf) sharesTickets() bool { return c.inGroup && c.issuesTickets() }

// issuesTickets reports whether nginx's default server issues session tickets. It must not if any virtual host verifies client
// certificates. Older nginx versions resume the sessions of all hosts in the default server, and so would resume that host's sessions with
// the default server's tickets.
func (c conf) issuesTickets() bool {
	// The name of the session cache gets a suffix only if some virtual host verifies client certificates.
	verifiesClientCertificates := c.hostTLS.sessionCacheSuffix != ""
	return c.http.TLS.SessionTickets && !verifiesClientCertificates
}

// writeTicketSettings adds the ticket lifetime to the Lua configuration table in nginx.conf.
func (c conf) writeTicketSettings(w *writer) {
	if c.sharesTickets() {
		c.assignValue(w, "ticket_seconds", number(c.http.TLS.SessionTimeout.Seconds()))
	}
}
