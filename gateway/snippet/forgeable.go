package snippet

import (
	"fmt"
	"maps"
	"net/textproto"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// noteForgeable records a variable that a condition or limit may depend on, if it holds a header that only proxies should send.
// Conditions and limits see what the client sent (lua/headgate/filter/snippet/claims.lua).
func (x *translation) noteForgeable(variable string) {
	name, isHeader := strings.CutPrefix(variable, "http_")
	if !isHeader || !slices.Contains([]string{"if", "set", "set_escape_uri", "limit_req", "limit_conn"}, x.at.Name) {
		return
	}
	name = textproto.CanonicalMIMEHeaderKey(strings.ReplaceAll(name, "_", "-"))
	if _, noted := x.forgeable[name]; noted || !model.IsForwardingHeader(name) && name != "X-Forwarded-Host" {
		return
	}
	if x.forgeable == nil {
		x.forgeable = map[string]failure{}
	}
	x.forgeable[name] = failure{src: x.src, err: remark(fmt.Sprintf("line %d: directive %q reads the header %s, which clients can forge or leave out; "+
		"restrict access by $remote_addr, $host or auth-url instead", x.at.Line, x.at.Name, name))}
}

func (x *translation) reportForgeable() {
	if !x.Rules.Restricts {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(x.forgeable)) {
		x.failures = append(x.failures, x.forgeable[name])
	}
}
