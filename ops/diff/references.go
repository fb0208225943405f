package diff

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/filter"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/plan"
	"headgate/gateway/redact"
)

// references returns the lookup functions that turn IDs in the objects pushed to nginx into readable settings.
//
// An ID is derived from the content, so it means the same in the old state (c.current) and in the new state (desired). One glossary can
// therefore hold the definitions of both.
func (c *comparison) references(ctx context.Context, desired plan.Desired, defaults model.Profile) luastate.References {
	glossary := Glossary{
		DefaultProfile: defaults, DefaultMaxRequestBody: c.current.Options.DefaultMaxBodyBytes,
		Profiles:   slices.Concat(c.current.Config.ProfileList, desired.Config.ProfileList),
		Identities: slices.Concat(c.current.Identities, Identities(desired.Config.Identities)),
		FastCGI:    slices.Concat(c.current.Config.FastCGI, desired.Config.FastCGI),
	}
	bodies := map[string][]byte{} // of the lists that only the old state has
	bodyOfIPList := func(pointer string) []byte {
		if o := desired.State.Find(pointer); o != nil {
			return o.Body
		}
		body, known := bodies[pointer]
		if !known {
			oldHash := c.current.Pointers[pointer]
			if o := c.fetchObject(ctx, pointer, oldHash); o != nil {
				body = o.Body
			}
			bodies[pointer] = body
		}
		return body
	}
	return glossary.References(bodyOfIPList)
}

// Identity holds the settings for TLS connections to a backend (the proxy-ssl-* annotations). It is a model.Identity without its secrets.
type Identity struct {
	ID model.IdentityID `json:"id"`
	// Content is a short hash of the client certificate and the CA certificates, which shows when they change.
	Content    string         `json:"content"`
	Verify     bool           `json:"verify,omitempty"`
	Depth      uint8          `json:"depth,omitempty"`
	Name       model.HostName `json:"name,omitempty"`       // proxy-ssl-name: the hostname that the backend's certificate must have
	ServerName bool           `json:"serverName,omitempty"` // proxy-ssl-server-name: whether to send SNI
	Protocols  []string       `json:"protocols,omitempty"`
	Ciphers    string         `json:"ciphers,omitempty"`
}

// Identities converts the model's identities to a form without private keys, which may be sent out of the daemon.
func Identities(all []*model.Identity) []Identity {
	var public []Identity
	for _, i := range all {
		// The length marks the boundary between the two texts, so that different pairs never give the same input.
		sum := sha256.Sum256(fmt.Appendf(nil, "%d %s%s", len(i.Certificate), i.Certificate, i.CA))
		public = append(public, Identity{
			ID: i.ID, Content: hex.EncodeToString(sum[:8]), Verify: i.Verify, Depth: i.Depth, Name: i.Name, ServerName: i.ServerName,
			Protocols: i.Protocols, Ciphers: i.Ciphers,
		})
	}
	return public
}

// profileDescriber translates profiles back into the annotations that produce them.
type profileDescriber struct {
	byName     map[string]model.Profile // the default profile has the name ""
	identities map[model.IdentityID]Identity
	fastCGI    map[model.FastCGIID]*model.FastCGI
	cache      map[string]filter.Settings
}

func (p profileDescriber) describe(name string) filter.Settings {
	if settings, known := p.cache[name]; known {
		return settings
	}
	profile, known := p.byName[name]
	if !known {
		return filter.Settings{{Name: "profile", Value: name}}
	}
	settings := p.listSettings(profile)
	defaults := p.listSettings(p.byName[""])
	for i := range settings {
		settings[i].Default = settings[i].Value == defaults[i].Value
	}
	p.cache[name] = settings
	return settings
}

// listSettings returns the same settings in the same order for every profile, so that two lists can be compared by index. Unset fields
// are shown with their default values. It omits fields that are derived from annotations shown elsewhere: the body size limit, whether
// upstream-vhost is set, and the client timeouts.
func (p profileDescriber) listSettings(profile model.Profile) filter.Settings {
	protocol := strings.ToUpper(string(cmp.Or(profile.Protocol, model.ProtocolHTTP)))
	if profile.Protocol == model.ProtocolFastCGI {
		protocol = "FCGI"
	}
	if profile.AutoHTTP {
		protocol = "AUTO_HTTP"
	}
	httpVersion := "1.1"
	if profile.HTTP10 {
		httpVersion = "1.0"
	}
	// A size of 0 in a profile selects the default.
	const defaultBodyBufferKiB, defaultBufferCount, defaultTempFileMiB = 8, 4, 1024
	bufferKiB := profile.BufferKiB()
	// In a profile, -1 disables temporary files. In the annotation, 0 does that.
	tempFileMiB := max(0, cmp.Or(profile.MaxTempFile, defaultTempFileMiB))
	settings := filter.Settings{
		{Name: "backend-protocol", Value: protocol},
		{Name: "errors of the pod are replaced", Value: strconv.FormatBool(profile.InterceptErrors)},
		{Name: "compress", Value: compression(profile)},
		{Name: "enable-modsecurity", Value: strconv.FormatBool(profile.Firewall.Enabled)},
		{Name: "enable-owasp-core-rules", Value: strconv.FormatBool(profile.Firewall.CoreRules)},
		{Name: "modsecurity.block", Value: strconv.FormatBool(profile.Firewall.Block)},
		{Name: "modsecurity-transaction-id", Value: string(profile.Firewall.TransactionID)},
		{Name: "proxy-http-version", Value: httpVersion},
		{Name: "proxy-buffering", Value: onOff(profile.Buffering)},
		{Name: "proxy-request-buffering", Value: onOff(!profile.RequestUnbuffered)},
		{Name: "proxy-next-upstream", Value: annotations.FormatNextUpstream(profile.RetryOn, profile.RetryNonIdempotent)},
		{Name: "client-body-buffer-size", Value: fmt.Sprintf("%dk", cmp.Or(profile.BodyBuffer, defaultBodyBufferKiB))},
		{Name: "proxy-buffer-size", Value: fmt.Sprintf("%dk", bufferKiB)},
		{Name: "proxy-buffers-number", Value: strconv.Itoa(int(cmp.Or(profile.Buffers, defaultBufferCount)))},
		{Name: "proxy-busy-buffers-size", Value: fmt.Sprintf("%dk", cmp.Or(profile.BusyBuffers, 2*bufferKiB))},
		{Name: "proxy-max-temp-file-size", Value: fmt.Sprintf("%dm", tempFileMiB)},
	}
	return slices.Concat(settings, p.backendTLSSettings(profile.Identity), p.fastCGISettings(profile.FastCGI))
}

func compression(profile model.Profile) string {
	switch {
	case profile.NoBrotli: // Only "compress: false" turns Brotli off.
		return "false"
	case profile.Tuning.Gzip == model.ToggleOn:
		return "true"
	}
	return ""
}

func (p profileDescriber) backendTLSSettings(id model.IdentityID) filter.Settings {
	identity, known := p.identities[id]
	if !known {
		// The ID is a hash of the content too, so it still reveals a change.
		identity.Content = string(id)
	}
	secretDescription := identity.Content
	if secretDescription != "" {
		secretDescription = "with content " + secretDescription
	}
	return filter.Settings{
		{Name: "proxy-ssl-secret", Value: secretDescription},
		{Name: "proxy-ssl-verify", Value: onOff(identity.Verify)},
		{Name: "proxy-ssl-verify-depth", Value: strconv.Itoa(int(max(1, identity.Depth)))},
		{Name: "proxy-ssl-name", Value: string(identity.Name)},
		{Name: "proxy-ssl-server-name", Value: onOff(identity.ServerName)},
		{Name: "proxy-ssl-protocols", Value: cmp.Or(strings.Join(identity.Protocols, " "), "TLSv1.2 TLSv1.3")},
		{Name: "proxy-ssl-ciphers", Value: cmp.Or(identity.Ciphers, "DEFAULT")},
	}
}

func (p profileDescriber) fastCGISettings(id model.FastCGIID) filter.Settings {
	f := p.fastCGI[id]
	if f == nil {
		return filter.Settings{{Name: "fastcgi-index"}, {Name: "parameters of FastCGI", Value: string(id)}}
	}
	hider := redact.Hider(redact.Digest)
	var params []string
	for _, param := range f.Params {
		value := hider.Value(param.Name, param.Value)
		if param.Variable != "" {
			value = "$" + param.Variable
		}
		params = append(params, param.Name+"="+value)
	}
	return filter.Settings{{Name: "fastcgi-index", Value: f.Index}, {Name: "parameters of FastCGI", Value: strings.Join(params, " ")}}
}

func onOff(on bool) string { //nolint:revive // flag-parameter: the boolean is the value to convert
	if on {
		return "on"
	}
	return "off"
}
