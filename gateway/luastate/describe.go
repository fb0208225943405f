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
	// LookUpObject returns the JSON of another object, or nil if there is none. pointer is that object's key. Describe uses it to find IP
	// allow-lists, and the pages into which the rules of a large host are split.
	LookUpObject func(pointer string) []byte
	// The last two fields are size limits for request bodies in bytes, where 0 means no limit:
	//   - DefaultProfileBodyLimit is the limit that is in effect for a route of the default profile whose JSON has no limit.
	//   - BodyLimitWithoutAnnotation is the configured default, which an Ingress gets unless an annotation sets another limit.
	DefaultProfileBodyLimit, BodyLimitWithoutAnnotation int64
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
		return describeRuleHost(object, refs)
	case kind == "host": // an Ingress host
		return describeHost(object, refs)
	case kind == "upstream":
		return describeUpstream(object)
	case kind == "cert":
		return []Part{{Settings: describeCertificate(object)}}
	case kind == "sni": // maps a hostname to its certificate
		const noDefault = "" // Add takes a setting's name, its value and its default value.
		return []Part{{Settings: filter.Settings{}.Add("secretName", read[string](object, fieldCertificate), noDefault)}}
	case strings.HasPrefix(objectKey, allowListPointer): // an IP allow-list
		const allowListLabel, denyListLabel = "addresses", "all addresses but"
		listName := strings.TrimPrefix(objectKey, "setting/")
		return []Part{{Settings: describeAllowList(listName, object, allowListLabel, denyListLabel)}}
	case sharedTypeAt(objectKey) != nil: // a value that several routes share, such as a large access check
		// Decode the JSON into the value's own Go type, which can describe itself. Prototype is an empty value of that type.
		value := decodeAs(sharedTypeAt(objectKey).Prototype, body)
		settings := value.Describe()
		// For each EdgePolicy that the value comes from, list the requests and client networks that are exempt from it.
		for _, origin := range filter.Origins(value) {
			settings = settings.Add("except of "+origin.Policy, origin.Exceptions(), "")
			settings = describeExemptLists(settings, origin.Policy, origin.ExemptLists())
		}
		return []Part{{Settings: settings}}
	case objectKey == settingsPointer: // the global settings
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
