package nginxconf

// sharesTickets reports whether Lua gives OpenSSL the ticket keys of the group (tickets.lua).
func (c conf) sharesTickets() bool { return c.inGroup && c.issuesTickets() }

// issuesTickets is about the default server. Hosts that verify clients rely on one without tickets (tlsServer.handshake).
func (c conf) issuesTickets() bool { return c.http.TLS.SessionTickets && c.hostTLS.sessions == "" }

func (c conf) ticketSwitches(w *writer) {
	if c.sharesTickets() {
		c.assignValue(w, "ticket_seconds", number(c.http.TLS.SessionTimeout.Seconds()))
	}
}
