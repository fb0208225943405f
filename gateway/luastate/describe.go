package luastate

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"

	"headgate/gateway/filter"
)

// Part is one section in the description of an object, such as a path of a host or an endpoint of an upstream.
// The part with an empty Name describes the object itself.
type Part struct {
	Name     string
	Settings filter.Settings
	// Ordered is set if the order of such parts matters, as it does for regex paths.
	Ordered bool
}

// References let Describe resolve the things that an object references only by name.
type References struct {
	// Profile returns the proxy settings of a profile, such as its buffer sizes. "" names the default profile.
	Profile func(name string) filter.Settings
	// LookUpObject returns the JSON of another object, or nil if there is none. Describe uses it to find IP allow-lists, and the objects
	// ("pages") into which the rules of a large host are split.
	LookUpObject func(objectKey string) []byte
	// DefaultProfileBodyLimit is the size limit for request bodies that nginx.conf sets in the default profile. The JSON of a route with that
	// profile omits an equal limit, so Describe fills it in from here. It is in bytes, and 0 means no limit.
	DefaultProfileBodyLimit int64
	// BodyLimitWithoutAnnotation is the limit that an Ingress gets unless an annotation sets another one. Describe marks a route's limit as a
	// default if it has this value. It is in bytes, and 0 means no limit.
	BodyLimitWithoutAnnotation int64
}

// Describe turns an object that was encoded for nginx into human-readable settings, with secrets redacted.
// objectKey is the object's key, such as "host/shop.example", and body is its JSON. The result is nil if the body cannot be parsed.
func Describe(objectKey string, body []byte, refs References) []Part {
	var object fields // a JSON object whose values are still encoded; the function read decodes one of them
	if json.Unmarshal(body, &object) != nil || object == nil {
		return nil
	}
	kind, _, _ := strings.Cut(objectKey, "/")
	hasRules := object[fieldRuleList] != nil || object[fieldPages] != nil
	switch {
	case kind == "host" && hasRules: // a Gateway API host
		return describeGatewayHost(object, refs)
	case kind == "host": // an Ingress host
		return describeIngressHost(object, refs)
	case kind == "upstream":
		return describeUpstream(object)
	case kind == "cert":
		return []Part{{Settings: describeCertificate(object)}}
	case kind == "sni": // maps a hostname to its certificate
		const noDefault = "" // Add takes a setting's name, its value and its default value.
		return []Part{{Settings: filter.Settings{}.Add("secretName", read[string](object, fieldCertificate), noDefault)}}
	case strings.HasPrefix(objectKey, allowListKeyPrefix): // an IP allow-list
		const allowListLabel, denyListLabel = "addresses", "all addresses but"
		listName := strings.TrimPrefix(objectKey, "setting/")
		return []Part{{Settings: describeAllowList(listName, object, allowListLabel, denyListLabel)}}
	case sharedTypeOfKey(objectKey) != nil: // a value that several routes share, such as a long list of access rules
		// Decode the JSON into the value's own Go type, which can describe itself. Prototype is an empty value of that type.
		value := decodeAs(sharedTypeOfKey(objectKey).Prototype, body)
		settings := value.Describe()
		// For each EdgePolicy that the value comes from, list the requests and client networks that are exempt from it.
		for _, origin := range filter.Origins(value) {
			settings = settings.Add("except of "+origin.Policy, origin.Exceptions(), "")
			settings = describeExemptLists(settings, origin.Policy, origin.ExemptLists())
		}
		return []Part{{Settings: settings}}
	case objectKey == globalSettingsKey: // the global settings
		return []Part{{Settings: describeSettings(object)}}
	}
	// The remaining objects are the ports and listeners of Gateways.
	return describeGateways(objectKey, object)
}

func timeText(d time.Duration) string { return filter.Milliseconds(d.Milliseconds()) }

// sizeText formats a number of bytes in the syntax of annotations, such as "8m".
func sizeText(n int64) string {
	units := []struct {
		bytes int64
		name  string
	}{{1 << 30, "g"}, {1 << 20, "m"}, {1 << 10, "k"}}
	for _, unit := range units {
		if n > 0 && n%unit.bytes == 0 {
			return fmt.Sprintf("%d%s", n/unit.bytes, unit.name)
		}
	}
	return strconv.FormatInt(n, 10)
}
