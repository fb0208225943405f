package compare

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/url"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
)

// maxLogLine limits the length of a log line. It is far above the request size that nginx accepts.
const maxLogLine = 1 << 20

// FromLog adds the requests in an access log to the plan, so that they can be replayed against both gateways. It reads the combined
// format, the formats of ingress-nginx and headgate, and JSON, optionally gzipped. If requests differ only in their query values, only
// the first is kept. name is the log's name in messages.
func (p *Plan) FromLog(name string, log io.Reader) error {
	buffered := bufio.NewReader(log)
	log = buffered
	// A read error will reappear in the scanner.
	if magic, _ := buffered.Peek(2); bytes.Equal(magic, []byte{0x1f, 0x8b}) {
		unpacked, err := gzip.NewReader(buffered)
		if err != nil {
			return fmt.Errorf("read %s: %w", name, err)
		}
		log = unpacked
	}
	lines := bufio.NewScanner(log)
	lines.Buffer(nil, maxLogLine)
	skippedByReason := map[string]int{}
	for lines.Scan() {
		line := strings.TrimSpace(lines.Text())
		if line == "" {
			continue
		}
		skipReason := p.addLine(line)
		if skipReason != "" {
			skippedByReason[skipReason]++
		}
	}
	if err := lines.Err(); err != nil {
		return fmt.Errorf("read %s: %w", name, err)
	}
	for _, why := range slices.Sorted(maps.Keys(skippedByReason)) {
		p.Note("%s: lines left out %s: %d", name, why, skippedByReason[why])
	}
	return nil
}

// If the line is skipped, addLine returns a reason that completes the note "lines left out …".
func (p *Plan) addLine(line string) string {
	e, ok := parseLine(line)
	if !ok {
		return "because they are not requests in a known format"
	}
	if !slices.Contains(p.Methods, e.method) {
		return "because their method is not listed in --methods"
	}
	path, _, _ := strings.Cut(e.target, "?")
	if decoded, err := url.PathUnescape(path); err == nil {
		path = decoded
	}
	hosts := p.hostsFor(e, path)
	// With --host, lines for other hosts are dropped on purpose, so they need no note.
	if len(hosts) == 0 && len(p.Hosts) == 0 {
		return "because their host is unknown (give --host, or the objects)"
	}
	for _, host := range hosts {
		object := p.objectFor(host, path)
		r := request{method: e.method, scheme: e.scheme, host: host, target: e.target, object: object}
		// r.String() hides the query values, so /search?q=a and /search?q=b get the same key, and only the first is kept.
		description := r.String()
		if p.logged.Has(description) {
			continue
		}
		if p.MaxFromLog > 0 && p.Len() >= p.MaxFromLog {
			return "because of --max-requests"
		}
		p.add(r)
		p.logged.Add(description, struct{}{})
	}
	return ""
}

// hostsFor returns the hostnames to replay a logged request on. Most formats do not log the host, so it is inferred from the upstream
// and the path. It never just tries all hosts, because the query may hold a token that other applications must not receive.
func (p *Plan) hostsFor(e logEntry, path string) []string {
	if e.host != "" {
		if len(p.Hosts) > 0 && !slices.Contains(p.Hosts, e.host) {
			return nil
		}
		return []string{e.host}
	}
	rules := p.byUpstream[withoutPort(e.upstream)]
	if len(rules) == 0 && len(p.Hosts) > 0 {
		return p.Hosts
	}
	if e.upstream == "" {
		rules = p.rules // The log names no upstream, so only the path can identify the host.
	}
	var hosts []string
	for _, r := range rules {
		if !r.matches(path) {
			continue
		}
		for _, name := range p.namesFor(r.host) {
			if !slices.Contains(hosts, name) {
				hosts = append(hosts, name)
			}
		}
		if e.upstream == "" && len(hosts) > 1 {
			return nil // The path alone is ambiguous.
		}
	}
	return hosts
}

// logEntry is one line of a log. Only method and target, which is the path with its query, are always known.
type logEntry struct{ method, target, scheme, host, upstream string }

var (
	// textLine matches the combined log format, optionally with the host in front and ingress-nginx's extra fields at the end. It
	// captures host, method, target and upstream. The line may have any prefix, such as the one from `kubectl logs`. For example:
	//
	//	shop.test 192.0.2.1 - - [01/Jan/2025:10:00:00 +0000] "GET /cart HTTP/1.1" 200 512 "-" "curl" 80 0.004 [shop-web-80]
	textLine = lazyregexp.New(`(?:^([A-Za-z][\w.-]*(?::\d+)?) )?\S+ \S+ \S+ \[[^\]]+\] "([A-Z]+) (\S+)(?: HTTP/[\d.]+)?" \d{3} ` +
		`(?:\S+ "[^"]*" "[^"]*" \d+ [\d.]+ \[-?([^\]]*)\])?`)
	// escapedByte matches nginx's notation for a byte that is not printable ASCII.
	escapedByte = lazyregexp.New(`\\x([0-9A-Fa-f]{2})`)
	validTarget = lazyregexp.New(`^/[^\x00-\x20\x7f]*$`)
)

func parseLine(line string) (e logEntry, ok bool) {
	if m := textLine.FindStringSubmatch(line); m != nil {
		e = logEntry{host: m[1], method: m[2], target: m[3], upstream: m[4]}
		e.target = escapedByte.ReplaceAllString(e.target, "%$1")
	} else if start := strings.IndexByte(line, '{'); start >= 0 {
		e = parseJSON(line[start:])
	}
	if !strings.HasPrefix(e.target, "/") { // the absolute form of RFC 9112 section 3.2.2
		if u, err := url.Parse(e.target); err == nil && u.Host != "" {
			e.scheme, e.host, e.target = u.Scheme, u.Host, u.RequestURI()
		}
	}
	if e.scheme != schemeHTTP && e.scheme != schemeHTTPS {
		e.scheme = ""
	}
	e.host, _ = splitPorts(strings.ToLower(e.host))
	e.host = strings.TrimSuffix(e.host, ".")
	if e.host == "_" { // the name of nginx's catch-all server
		e.host = ""
	}
	validHost := e.host == "" || hostNamePattern.MatchString(e.host)
	return e, e.method != "" && validTarget.MatchString(e.target) && validHost
}

// parseJSON parses a JSON log line. It accepts headgate's keys, the keys from ingress-nginx's manual, and the names of nginx's variables.
func parseJSON(line string) logEntry {
	var fields map[string]any
	if json.Unmarshal([]byte(line), &fields) != nil {
		return logEntry{}
	}
	firstValue := func(keys ...string) string {
		for _, key := range keys {
			if text, _ := fields[key].(string); text != "" && text != "-" {
				return text
			}
		}
		return ""
	}
	// Docker and log shippers wrap the original line in a JSON object. If one of these fields holds a valid log line, use that.
	wrappedLine := strings.TrimSpace(firstValue("log", "line", "message"))
	if inner, ok := parseLine(wrappedLine); ok {
		return inner
	}
	e := logEntry{
		method: firstValue("method", "request_method"), target: firstValue("request_uri", "path", "uri"), scheme: firstValue("scheme"),
		host: firstValue("vhost", "http_host", "host"), upstream: firstValue("upstream", "proxy_upstream_name"),
	}
	e.target = strings.ReplaceAll(e.target, " ", "%20") // nginx logs $uri in decoded form.
	if words := strings.Fields(firstValue("request")); len(words) > 1 {
		e.method, e.target = words[0], words[1]
	}
	if query := firstValue("request_query", "args", "query_string"); query != "" && !strings.Contains(e.target, "?") {
		e.target += "?" + query
	}
	return e
}
