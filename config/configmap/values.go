package configmap

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"headgate/config"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
)

func verbatim(value string, _ map[string]string) ([]string, error) { return []string{value}, nil }

func splitWords(value string) []string {
	return strings.FieldsFunc(value, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

func splitCommas(value string) []string {
	entries := []string{}
	for entry := range strings.SplitSeq(value, ",") {
		entry = strings.TrimSpace(entry)
		if entry != "" {
			entries = append(entries, entry)
		}
	}
	return entries
}

// unquote removes a pair of surrounding single or double quotes, as nginx does.
func unquote(word string) string {
	for _, quote := range []string{`"`, `'`} {
		if len(word) >= 2 && strings.HasPrefix(word, quote) && strings.HasSuffix(word, quote) {
			return word[1 : len(word)-1]
		}
	}
	return word
}

func toList(value string, _ map[string]string) ([]string, error) {
	entries := []string{}
	seen := map[string]bool{}
	for _, word := range splitWords(value) {
		if !seen[word] {
			entries = append(entries, word)
			seen[word] = true
		}
	}
	return entries, nil
}

// toPatterns splits a value only at commas, because a pattern may contain spaces.
func toPatterns(value string, _ map[string]string) ([]string, error) {
	entries := splitCommas(value)
	for i, entry := range entries {
		entries[i] = unescape(unquote(entry))
	}
	return entries, nil
}

func unescape(text string) string {
	return strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\'`, `'`, `\t`, "\t").Replace(text)
}

func toLines(value string, _ map[string]string) ([]string, error) {
	return strings.FieldsFunc(value, func(r rune) bool { return r == '\n' }), nil
}

func toNetworks(value string, _ map[string]string) ([]string, error) {
	entries := splitWords(value)
	if len(entries) == 0 {
		return nil,
			errors.New("the list is empty; write networks such as 10.0.0.0/8, or remove the key so that it blocks no client")
	}
	for i, entry := range entries {
		prefix, err := netip.ParsePrefix(entry)
		if addr, addrErr := netip.ParseAddr(entry); addrErr == nil {
			prefix, err = addr.Prefix(addr.BitLen())
		}
		if err != nil {
			return nil, fmt.Errorf("%s is neither a network nor an address; write one such as 10.0.0.0/8 or 192.0.2.7", problem.Quote(entry))
		}
		entries[i] = prefix.Masked().String()
	}
	return entries, nil
}

func parseBool(value string) (bool, error) {
	if value == "on" || value == "off" {
		return value == "on", nil
	}
	on, err := strconv.ParseBool(value)
	if err != nil {
		return false, fmt.Errorf(`%s is not a boolean; write "true" or "false"`, problem.Quote(value))
	}
	return on, nil
}

func isOn(value string) bool {
	on, _ := parseBool(value)
	return on
}

// An empty ifOn or ifOff leaves the setting unchanged.
func boolTo(ifOn, ifOff string) converter {
	return func(value string, _ map[string]string) ([]string, error) {
		on, err := parseBool(value)
		chosen := ifOff
		if on {
			chosen = ifOn
		}
		if err == nil && chosen != "" {
			return []string{chosen}, nil
		}
		return nil, err
	}
}

func toBool(value string, all map[string]string) ([]string, error) {
	return boolTo("true", "false")(value, all)
}

func verbatimUnless(defaultKeyword string) converter {
	return func(value string, _ map[string]string) ([]string, error) {
		if value == defaultKeyword {
			return nil, nil
		}
		return []string{value}, nil
	}
}

func cappedAt(limit int) converter {
	return func(value string, _ map[string]string) ([]string, error) {
		if n, err := strconv.Atoi(value); err == nil {
			value = strconv.Itoa(min(n, limit))
		}
		return []string{value}, nil
	}
}

var (
	nginxSize = lazyregexp.New(`^(\d+)([kmg]?)$`)
	nginxTime = lazyregexp.New(`^(\d{1,9})([dw]?)$`)
)

func toSize(value string, _ map[string]string) ([]string, error) {
	parts := nginxSize.FindStringSubmatch(strings.ToLower(value))
	if parts == nil {
		return nil, fmt.Errorf(`%s is not a size; write a number of bytes, or one with k, m or g such as "8m"`, problem.Quote(value))
	}
	number, suffix := parts[1], parts[2]
	units := map[string]string{"": "B", "k": "KiB", "m": "MiB", "g": "GiB"}
	return []string{number + units[suffix]}, nil
}

func toDuration(value string, _ map[string]string) ([]string, error) {
	if parts := nginxTime.FindStringSubmatch(value); parts != nil {
		n, _ := strconv.ParseInt(parts[1], 10, 64) // cannot fail for at most nine digits
		const secondsPerDay = 24 * 60 * 60
		secondsPerUnit := map[string]int64{"": 1, "d": secondsPerDay, "w": 7 * secondsPerDay}
		unit := parts[2]
		value = fmt.Sprintf("%ds", n*secondsPerUnit[unit])
	}
	return []string{value}, nil
}

func toMilliseconds(value string, _ map[string]string) ([]string, error) {
	return []string{value + "ms"}, nil
}

func toCountAndSize(value string, all map[string]string) ([]string, error) {
	parts := strings.Fields(value)
	if len(parts) != 2 {
		return nil, fmt.Errorf(`%s is not a number and a size; write for example "4 16k"`, problem.Quote(value))
	}
	count, size := parts[0], parts[1]
	bufferSize, err := toSize(size, all)
	return append([]string{count}, bufferSize...), err
}

// Like OpenSSL, toCiphers also accepts commas and spaces as separators.
func toCiphers(value string, _ map[string]string) ([]string, error) {
	ciphers := splitWords(strings.ReplaceAll(value, ":", " "))
	return []string{strings.Join(ciphers, ":")}, nil
}

// toTLSProtocols converts a list of protocol versions, and drops SSLv2 and SSLv3, which current OpenSSL builds do not support.
func toTLSProtocols(value string, all map[string]string) ([]string, error) {
	entries, err := toList(value, all)
	return slices.DeleteFunc(entries, func(p string) bool { return p == "SSLv2" || p == "SSLv3" }), err
}

var (
	// ingress-nginx wraps the log format in single quotes. Users exploit this to split a long format into several nginx strings, as in:
	// $status' '$request. stringBoundary matches the quotes between two such strings.
	stringBoundary      = lazyregexp.New(`'\s+'`)
	lineBreak           = lazyregexp.New(`\s*\n\s*`)
	nginxVariable       = lazyregexp.New(`\$(\{\w+\}|\w+)`)
	unavailableVariable = lazyregexp.New(`^((geoip2?|opentracing|datadog)_|request_body$)`)
)

func toLogFormat(value string, _ map[string]string) ([]string, error) {
	// Rewrite $name as ${name} first. Otherwise, joining $status' 'ok would produce the variable $statusok.
	value = nginxVariable.ReplaceAllStringFunc(value, func(v string) string { return "${" + strings.Trim(v, "${}") + "}" })
	value = stringBoundary.ReplaceAllString(value, "")
	value = lineBreak.ReplaceAllString(value, " ")
	value, _ = blankVariables(unescape(value))
	return []string{value}, nil
}

// blankVariables replaces the variables that headgate never logs with "-", so that the other fields keep their positions.
func blankVariables(format string) (out string, blanked []string) {
	out = nginxVariable.ReplaceAllStringFunc(format, func(reference string) string {
		name := strings.ToLower(strings.Trim(reference, "${}"))
		if !unavailableVariable.MatchString(name) && !slices.Contains(model.CredentialVariables(), name) {
			return reference
		}
		blanked = append(blanked, "$"+name)
		return "-"
	})
	return out, blanked
}

func readHeaderConfigMap(s *snapshot.Snapshot, name string) (string, error) {
	key, ok := config.ParseKey(name)
	configMap := s.ConfigMap(key)
	switch {
	case !ok:
		return "", fmt.Errorf("%s does not name a ConfigMap; write namespace/name", problem.Quote(name))
	case configMap == nil:
		return "", fmt.Errorf("ConfigMap %s does not exist; create it", key)
	case configMap.Forbidden:
		return "", fmt.Errorf(
			"headgate is not allowed to read ConfigMap %s; add it to sharedConfigMaps and run 'headgate bootstrap --config FILE'", key)
	case configMap.Unreadable != "" || configMap.TooLarge:
		return "", fmt.Errorf("ConfigMap %s cannot be used: %s", key, cmp.Or(configMap.Unreadable, "it is too large"))
	}
	var text strings.Builder
	for _, header := range slices.Sorted(maps.Keys(configMap.Data)) {
		h, err := model.ParseHeader(header, configMap.Data[header])
		if err != nil {
			return "", fmt.Errorf("ConfigMap %s: %w", key, err)
		}
		text.WriteString(h.Name + ": " + h.Value + "\n")
	}
	return text.String(), nil
}

// engineOrComment matches a SecRuleEngine directive and captures its mode, such as "On". It also matches a comment line, and then captures
// nothing.
var engineOrComment = lazyregexp.New(`(?im)^\s*(?:SecRuleEngine\s+"?(\w+)"?|#.*)`)

func toModSecurityBlock(value string, _ map[string]string) (setting []string, _ error) {
	for _, match := range engineOrComment.FindAllStringSubmatch(value, -1) {
		if mode := match[1]; mode != "" {
			engineIsOn := strings.EqualFold(mode, "On")
			setting = []string{strconv.FormatBool(engineIsOn)}
		}
	}
	return setting, nil
}

// headgate exports traces over HTTP, so the standard OTLP port for gRPC is replaced with the standard port for HTTP.
func toCollectorURL(_ string, all map[string]string) ([]string, error) {
	const grpcPort, httpPort = "4317", "4318"
	port := cmp.Or(all[collectorPort], grpcPort)
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return nil, fmt.Errorf("%s is not a port; write 1 to 65535", problem.Quote(port))
	}
	if port == grpcPort {
		port = httpPort
	}
	if all[collectorHost] == "" {
		return nil, nil
	}
	return []string{"http://" + net.JoinHostPort(strings.Trim(all[collectorHost], "[]"), port)}, nil
}

func toSamplingPercent(_ string, all map[string]string) ([]string, error) {
	ratio, err := strconv.ParseFloat(cmp.Or(all[otelRatio], "0.01"), 64) // without the key, 1% of the requests are sampled
	if err != nil || ratio < 0 || ratio > 1 {
		return nil, fmt.Errorf("%s is not a ratio; write 0 to 1", problem.Quote(all[otelRatio]))
	}
	switch all[otelSampler] {
	case "AlwaysOn":
		ratio = 1
	case "AlwaysOff":
		ratio = 0
	case "TraceIdRatioBased", "":
	default:
		return nil, fmt.Errorf("%s is not a sampler; write AlwaysOn, AlwaysOff or TraceIdRatioBased", problem.Quote(all[otelSampler]))
	}
	percent := fmt.Sprintf("%.4f", 100*ratio)
	percent = strings.TrimRight(percent, "0")
	percent = strings.TrimSuffix(percent, ".")
	return []string{percent + "%"}, nil
}
