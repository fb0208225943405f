package urlmatch

import (
	"strings"

	"headgate/gateway/model"
)

// WildcardOf returns the wildcard that matches a hostname, such as "*.example.com" for "shop.example.com". It returns false if the
// name has no dot, or is already a wildcard.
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
