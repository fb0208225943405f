package urlmatch

import (
	"strings"

	"headgate/gateway/model"
)

// WildcardOf gives the wildcard that stands for a name, unless that is one itself.
func WildcardOf(name model.HostName) (model.HostName, bool) {
	_, parent, found := strings.Cut(string(name), ".")
	return model.HostName("*." + parent), found && !name.Wildcard()
}

// HostOfServerName converts a TLS server name into a host name. They differ only in how they say "any name".
func HostOfServerName(name model.HostName) model.HostName {
	if name == model.AnyServerName {
		return model.AnyHost
	}
	return name
}
