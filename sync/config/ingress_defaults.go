package config

import (
	"fmt"
	"net/netip"
	"reflect"
	"strconv"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/filter/all"
)

// IngressDefaults apply to every Ingress that lacks the annotation in the tag.
type IngressDefaults struct {
	AllowlistSourceRange        []netip.Prefix `mapstructure:"allowlistSourceRange" annotation:"allowlist-source-range"`
	DenylistSourceRange         []netip.Prefix `mapstructure:"denylistSourceRange" annotation:"denylist-source-range"`
	ForceSSLRedirect            bool           `mapstructure:"forceSSLRedirect" annotation:"force-ssl-redirect"`
	PreserveTrailingSlash       bool           `mapstructure:"preserveTrailingSlash" annotation:"preserve-trailing-slash"`
	UsePortInRedirects          bool           `mapstructure:"usePortInRedirects" annotation:"use-port-in-redirects"`
	RelativeRedirects           bool           `mapstructure:"relativeRedirects" annotation:"relative-redirects"`
	AppRoot                     string         `mapstructure:"appRoot" annotation:"app-root"`
	CustomHTTPErrors            []int          `mapstructure:"customHTTPErrors" annotation:"custom-http-errors"`
	DisableProxyInterceptErrors bool           `mapstructure:"disableProxyInterceptErrors" annotation:"disable-proxy-intercept-errors"`
	ClientBodyBufferSize        Size           `mapstructure:"clientBodyBufferSize" annotation:"client-body-buffer-size"`
	ProxyBuffering              bool           `mapstructure:"proxyBuffering" annotation:"proxy-buffering"`
	ProxyRequestBuffering       bool           `mapstructure:"proxyRequestBuffering" annotation:"proxy-request-buffering"`
	ProxyBufferSize             Size           `mapstructure:"proxyBufferSize" annotation:"proxy-buffer-size"`
	ProxyBuffersNumber          int            `mapstructure:"proxyBuffersNumber" annotation:"proxy-buffers-number"`
	ProxyBusyBuffersSize        Size           `mapstructure:"proxyBusyBuffersSize" annotation:"proxy-busy-buffers-size"`
	ProxyMaxTempFileSize        Size           `mapstructure:"proxyMaxTempFileSize" annotation:"proxy-max-temp-file-size"`
	ProxyHTTPVersion            string         `mapstructure:"proxyHTTPVersion" annotation:"proxy-http-version"`
	ProxyCookieDomain           string         `mapstructure:"proxyCookieDomain" annotation:"proxy-cookie-domain"`
	ProxyCookiePath             string         `mapstructure:"proxyCookiePath" annotation:"proxy-cookie-path"`
	ProxyRedirectFrom           string         `mapstructure:"proxyRedirectFrom" annotation:"proxy-redirect-from"`
	ProxyRedirectTo             string         `mapstructure:"proxyRedirectTo" annotation:"proxy-redirect-to"`
	LimitRate                   int            `mapstructure:"limitRate" annotation:"limit-rate"`
	LimitRateAfter              int            `mapstructure:"limitRateAfter" annotation:"limit-rate-after"`
	UpstreamHashBy              string         `mapstructure:"upstreamHashBy" annotation:"upstream-hash-by"`
	UpstreamHashBySubset        bool           `mapstructure:"upstreamHashBySubset" annotation:"upstream-hash-by-subset"`
	UpstreamHashBySubsetSize    int            `mapstructure:"upstreamHashBySubsetSize" annotation:"upstream-hash-by-subset-size"`
	EnableModSecurity           bool           `mapstructure:"enableModSecurity" annotation:"enable-modsecurity"`
	EnableOWASPCoreRules        bool           `mapstructure:"enableOWASPCoreRules" annotation:"enable-owasp-core-rules"`
}

func usualIngress() IngressDefaults {
	return IngressDefaults{
		ClientBodyBufferSize: 8 * KiB, ProxyRequestBuffering: true, ProxyBufferSize: 32 * KiB, ProxyBuffersNumber: 4,
		ProxyMaxTempFileSize: GiB, ProxyHTTPVersion: "1.1", UpstreamHashBySubsetSize: 3,
	}
}

// each visits the fields with their keys and annotations.
func (d IngressDefaults) each(visit func(key, annotation string, value any)) {
	v := reflect.ValueOf(d)
	for i := range v.NumField() {
		tag := v.Type().Field(i).Tag
		visit("ingressDefaults."+tag.Get("mapstructure"), tag.Get("annotation"), v.Field(i).Interface())
	}
}

// Annotations returns what differs from the built-in defaults.
func (d IngressDefaults) Annotations() annotations.Defaults {
	values := map[string]string{}
	d.each(func(_, name string, value any) { values[name] = annotationText(name, value) })
	usualIngress().each(func(_, name string, value any) {
		if values[name] == annotationText(name, value) {
			delete(values, name)
		}
	})
	if len(values) == 0 {
		values = nil
	}
	return annotations.Defaults{Values: values, Allow: d.AllowlistSourceRange, Deny: d.DenylistSourceRange}
}

func annotationText(name string, value any) string {
	switch v := value.(type) {
	case []netip.Prefix:
		return "" // handed over as they are
	case []int:
		return strings.ReplaceAll(strings.Trim(fmt.Sprint(v), "[]"), " ", ",")
	case Size:
		return strconv.FormatInt(int64(v), 10)
	case bool:
		if strings.HasSuffix(name, "-buffering") {
			return map[bool]string{true: "on", false: "off"}[v]
		}
	}
	return fmt.Sprint(value)
}

func ingressDefaultKeys() []Key {
	var keys []Key
	IngressDefaults{}.each(func(key, annotation string, value any) {
		values := "as the annotation"
		switch value.(type) {
		case []netip.Prefix:
			values = "list of CIDRs"
		case []int:
			values = "list of statuses"
		case Size:
			values = "size"
		case bool:
			values = "true or false"
		}
		keys = append(keys, Key{key, values, "Applies to every Ingress without the annotation " + annotation + ".", "", ByReload})
	})
	return keys
}

func (v *checker) ingressDefaults(d *IngressDefaults) {
	changed, known := d.Annotations().Values, all.NewReader("")
	d.each(func(key, name string, value any) {
		if list, is := value.([]netip.Prefix); is {
			v.networks(key, list)
		} else if text, set := changed[name]; set {
			v.accept(key, known.Set(name, text, &annotations.Values{}))
		}
	})
}
