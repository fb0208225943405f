package text

import (
	"fmt"
	"io"
	"net/url"
	"text/tabwriter"
	"time"

	"headgate/api/admin"
	"headgate/api/auth"
	"headgate/api/dashboard"
)

// LinkAdvice prints when a one-time login link to the dashboard expires, and how to open it on another machine: through the public URL
// if there is one, or else through an SSH tunnel to host.
func LinkAdvice(w io.Writer, l dashboard.Link, host string) error {
	local, err := url.Parse(l.URL)
	if err != nil {
		return err
	}
	advice := fmt.Sprintf("first run: ssh -N -L %s:%s %s", local.Port(), local.Host, host)
	if l.PublicURL != "" {
		advice = "open " + l.PublicURL
	}
	_, err = fmt.Fprintf(w, "The link works once, until %s. On another machine, %s\n", l.Expires.Format("15:04 MST"), advice)
	return err
}

// Credentials prints a table of API tokens and login sessions.
func Credentials(w io.Writer, list []auth.Credential) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "NAME\tKIND\tROLE\tEXPIRES\tISSUED BY")
	for _, c := range list {
		expires := "never"
		if !c.Expires.IsZero() {
			expires = c.Expires.UTC().Format(time.RFC3339)
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\n", c.Name, c.Kind, c.Role, expires, admin.OneLine(c.Issuer))
	}
	return t.Flush()
}
