package snippet

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/gateway/model"
	"headgate/internal/lazyregexp"
)

const day = 24 * time.Hour

// timePart matches a number with its unit, such as the "1h" of "1h30m". Only the last number may lack a unit.
var timePart = lazyregexp.New(`^(\d{1,10})(ms|[smhdwMy]|$) *`)

func parseTime(text string) (time.Duration, error) {
	const maxDuration = 68 * 365 * day // about 2^31 seconds
	units := map[string]time.Duration{
		"ms": time.Millisecond, "": time.Second, "s": time.Second, "m": time.Minute, "h": time.Hour, "d": day, "w": 7 * day,
		"M": 30 * day, "y": 365 * day,
	}
	var total time.Duration
	for rest := text; timePart.MatchString(rest); {
		part := timePart.FindStringSubmatch(rest)
		matched, digits, unitName := part[0], part[1], part[2]
		n, _ := strconv.ParseInt(digits, 10, 64) // at most 10 digits always fit
		unit := units[unitName]
		if time.Duration(n) > (maxDuration-total)/unit { // too long; the division avoids an overflow
			break
		}
		total += time.Duration(n) * unit
		rest = rest[len(matched):]
		if rest == "" {
			return total, nil
		}
	}
	return 0, harmlessError(fmt.Sprintf("%.20q is not a time; write one such as 30s, 1h or 7d", text))
}

func routeWide(translateDirective translateFunc) translateFunc {
	return func(b block, d directive) error {
		// summaryPrefix names the enclosing blocks, as in "path /admin: ", so it is empty at the top level. It is also empty in "location /",
		// which covers all paths and so counts as the top level too.
		isAtTopLevel := b.summaryPrefix == ""
		if isAtTopLevel {
			return translateDirective(b, d)
		}
		const advice = "it cannot depend on a location or condition; move it out of the block, or write an Ingress of its own for that path"
		if mayRejectClients(d) || d.Name == "satisfy" { // Dropping the directive could weaken access control, so the error is not harmless.
			return errors.New(advice)
		}
		return harmlessError(advice)
	}
}

// The value is not validated here, because it is parsed later, like the annotation.
func (b block) addSetting(d directive, annotation, value, title string) {
	if strings.HasPrefix(d.Name, "grpc_") && !b.ingress.GRPC { // The grpc_* directives affect only gRPC backends.
		return
	}
	// An invalid value is only found later. It must make the paths fail closed if the snippet is the Ingress's own, and may restrict
	// access.
	b.Settings = append(b.Settings, Setting{
		Source: b.currentSource.name, Global: b.currentSource.global, Directive: d.Name, Annotation: annotation, Value: value,
		Summary:             b.summaryLine(title + ": " + strings.Join(d.Args, " ")),
		FailClosedIfInvalid: b.currentSource.mayRestrictAccess && !b.currentSource.global,
	})
}

// flagsInPath matches an old idiom for adding cookie flags, as in: proxy_cookie_path / "/; Secure".
var flagsInPath = lazyregexp.New(`^/ /(; *[\w=]+){1,3};?$`)

func sameAsAnnotation(names, annotation, title string) directiveKind {
	return directiveKind{
		names: names, usage: "VALUE", minArgs: 1, maxArgs: maxListItems, levels: anywhere,
		difference: "As the annotation " + annotation + ", which takes precedence.",
		translate:  routeWide(func(b block, d directive) error { return b.translateAsAnnotation(d, annotation, title) }),
	}
}

func (b block) translateAsAnnotation(d directive, annotation, title string) error {
	args := strings.Join(d.Args, " ")
	if annotation == "proxy-ssl-verify" && args == "off" {
		return nil // This is the default.
	}
	if annotation == "proxy-cookie-path" && flagsInPath.MatchString(args) {
		// Translate `proxy_cookie_path / "/; Secure"` as `proxy_cookie_flags ~ Secure`, where the empty regex "~" matches all cookies.
		flags := strings.ReplaceAll(strings.TrimPrefix(args, "/ /"), ";", " ")
		return b.cookieFlags(directive{Args: strings.Fields("~" + flags)})
	}
	value, err := b.annotationValue(d, annotation)
	if err != nil {
		return err
	}
	b.addSetting(d, annotation, value, title)
	return nil
}

func (b block) annotationValue(d directive, annotation string) (string, error) {
	args := strings.Join(d.Args, " ")
	switch {
	case strings.HasSuffix(d.Name, "_timeout"):
		duration, err := parseTime(args)
		if err != nil {
			return "", err
		}
		return duration.String(), nil
	case annotation == "proxy-next-upstream" && args != "off":
		conditions := strings.Fields("error timeout " + args)
		slices.Sort(conditions)
		return strings.Join(slices.Compact(conditions), " "), nil
	case annotation == "proxy-ssl-verify" && (args != "on" || !b.ingress.HasProxySSLSecret):
		return "", errors.New(`it needs "on" and certificate authorities; name their Secret in the annotation proxy-ssl-secret`)
	case annotation == "satisfy" && args != "any" && args != "all":
		return "", errors.New("the value is wrong; write any or all")
	default:
		return args, nil
	}
}

func (b block) proxyBuffers(d directive) error {
	b.addSetting(d, "proxy-buffers-number", d.Args[0], "response buffers")
	if !slices.ContainsFunc(b.Settings, func(s Setting) bool { return s.Annotation == "proxy-buffer-size" }) {
		b.addSetting(d, "proxy-buffer-size", d.Args[1], "response buffers")
	}
	return nil
}

func (b block) proxyRedirect(d directive) error {
	switch {
	case len(d.Args) == 2 && !strings.HasPrefix(d.Args[0], "~"):
		b.addSetting(d, "proxy-redirect-from", d.Args[0], "rewrite redirects of the pod")
		b.addSetting(d, "proxy-redirect-to", d.Args[1], "rewrite redirects of the pod")
	case d.Args[0] != "off":
		return harmlessError("only a prefix can be replaced; write proxy_redirect FROM TO")
	}
	return nil
}

func (b block) accessLog(d directive) error {
	if d.Args[0] != "off" {
		return harmlessError("there is one access log; ask the administrator, who sets accessLog in headgate.yaml")
	}
	b.scope.NoLog = true
	b.summarize("access log: off")
	return nil
}

func translateToggle(title string, set func(block, model.Toggle)) translateFunc {
	return func(b block, d directive) error {
		switch strings.ToLower(d.Args[0]) {
		case "on":
			set(b, model.ToggleOn)
		case "off":
			set(b, model.ToggleOff)
		default:
			return harmlessError("the value is wrong; write on or off")
		}
		b.summarize("%s: %s", title, d.Args[0])
		return nil
	}
}

func (b block) clientTimeout(d directive) error {
	duration, err := parseTime(d.Args[0])
	if err != nil {
		return err
	}
	target := &b.Tuning.BodySeconds
	title := "request body time-out"
	if d.Name == "send_timeout" {
		target = &b.Tuning.SendSeconds
		title = "send time-out"
	}
	duration = min(max(duration, time.Second), day)
	*target = uint32(duration / time.Second)
	b.summarize("%s: %ds", title, *target)
	return nil
}

func (b block) gzipLevel(d directive) error {
	n, err := parseNumber(d.Args[0], 1, 9)
	if err == nil {
		b.Tuning.GzipLevel = uint32(n)
		b.summarize("compression level: %d", n)
	}
	return err
}

func (b block) gzipMinLength(d directive) error {
	digits, isInKiB := strings.CutSuffix(strings.ToLower(d.Args[0]), "k")
	n, err := parseNumber(digits, 0, maxCount)
	if err != nil {
		return err
	}
	if isInKiB {
		n *= 1024
	}
	b.Tuning.GzipMinBytes = uint32(max(n, 1)) // 0 would mean "not set"
	b.summarize("smallest compressed response: %d bytes", n)
	return nil
}

func (b block) gzipWords(d directive) (err error) {
	bitSet := &b.Tuning.GzipTypes
	knownWords := model.GzipTypeWords()
	title := "compressed types"
	if d.Name == "gzip_proxied" {
		bitSet = &b.Tuning.GzipProxied
		knownWords = model.GzipProxiedWords()
		title = "compression for proxies"
	}
	for _, arg := range d.Args {
		if at := slices.Index(knownWords, strings.ToLower(arg)); at >= 0 {
			*bitSet |= 1 << at
		} else {
			err = harmlessError(fmt.Sprintf(`%.50q is not known; remove it, or write "*" for all types`, arg))
		}
	}
	b.summarize("%s: %s", title, strings.Join(bitSet.Of(knownWords), " "))
	return err
}
