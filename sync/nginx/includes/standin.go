package includes

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/nginxconf"
	"headgate/gateway/snippet/nginxsyntax"
)

// standIn returns what nginx loads in place of a file that it no longer accepts, so that the file's access control does not
// disappear. If the file only has allow and deny rules for that, the stand-in consists of those. Any other access control fails
// closed. needed is false for a file that restricts nothing. effect describes the result for the status.
func standIn(file nginxconf.Include) (replacement nginxconf.Include, effect string, needed bool) {
	directives, err := nginxsyntax.Parse(string(file.Text))
	closed := err != nil
	var rules strings.Builder
	for _, d := range directives {
		switch {
		case file.Context == nginxconf.MainContext:
		case file.Context == nginxconf.HTTPContext:
			// Servers of the administrator's own disappear together with their restrictions.
			closed = closed || d.Name == "ssl_verify_client"
		case isAddressRule(d):
			fmt.Fprintf(&rules, "%s %s;\n", d.Name, d.Args[0])
		default:
			nginxsyntax.Walk([]nginxsyntax.Directive{d}, func(d nginxsyntax.Directive) { closed = closed || restricts(d.Name) })
		}
	}
	switch {
	case closed:
		return closingFile(), "it restricts access, so all routes return 503", true
	case rules.Len() == 0:
		return nginxconf.Include{}, "it is left out", false
	}
	if replacement, err = nginxconf.NewInclude(file.Context, file.Name, []byte(rules.String())); err != nil {
		return closingFile(), "it restricts access, so all routes return 503", true
	}
	return replacement, "only its allow and deny rules apply", true
}

// isAddressRule reports whether d is an allow or deny that nginx accepts whatever else the host lacks.
func isAddressRule(d nginxsyntax.Directive) bool {
	if (d.Name != "allow" && d.Name != "deny") || len(d.Args) != 1 || d.HasBlock {
		return false
	}
	address, addressErr := netip.ParseAddr(d.Args[0])
	_, prefixErr := netip.ParsePrefix(d.Args[0])
	return d.Args[0] == "all" || d.Args[0] == "unix:" || prefixErr == nil || (addressErr == nil && address.Zone() == "")
}

// restricts reports whether a directive can refuse a client.
func restricts(name string) bool {
	return strings.HasPrefix(name, "auth_") || slices.Contains([]string{"allow", "deny", "return", "internal"}, name)
}

// closingFile makes every route return 503. Its name sorts before those of other files, so nginx runs it first.
func closingFile() nginxconf.Include {
	file, err := nginxconf.NewInclude(nginxconf.LocationContext, "--closed.conf", []byte("return 503;\n"))
	if err != nil {
		panic(fmt.Sprintf("includes: the closing file is invalid: %v", err))
	}
	return file
}
