package nginxconf

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"

	"headgate/gateway/snippet/nginxsyntax"
	"headgate/internal/lazyregexp"
)

// Context is a level of nginx.conf.
type Context string

// The contexts that take includes.
const (
	MainContext     Context = "main"
	HTTPContext     Context = "http"
	ServerContext   Context = "server"
	LocationContext Context = "location"
)

// Contexts lists all contexts, the outermost first.
func Contexts() []Context { return []Context{MainContext, HTTPContext, ServerContext, LocationContext} }

// Include is a file with the administrator's own nginx directives. Its folder selects the context: a file in the folder "server", for
// example, is included in the server blocks. nginx.conf includes a copy of the file, so that an edit takes effect only after it has
// been tested.
type Include struct {
	Context Context `json:"Context"`
	Name    string  `json:"Name"`
	// Hash identifies Text, which is omitted when a Layout is sent to another process.
	Hash string `json:"Hash"`
	Text []byte `json:"-"`
	// SetsChunkSize is true if the file is in the http context and has the directive http2_chunk_size. headgate then omits its own default,
	// because nginx rejects a duplicate.
	SetsChunkSize    bool `json:"SetsChunkSize,omitempty"`
	SetsStreamBuffer bool `json:"SetsStreamBuffer,omitempty"`
}

// RestoreInclude builds an Include without validating the file. Use it for a file that NewInclude has already accepted, for example a saved
// copy after a restart. Validating such a file again could fail, because an upgrade may have made the rules stricter.
func RestoreInclude(context Context, file, hash string, text []byte) Include {
	directives, _ := nginxsyntax.Parse(string(text)) // If the text is damaged, nginx -t reports that later.
	setsInHTTPContext := func(directiveName string) bool {
		return context == HTTPContext && slices.ContainsFunc(directives, func(d nginxsyntax.Directive) bool { return d.Name == directiveName })
	}
	return Include{
		Context: context, Name: file, Hash: hash, Text: text,
		SetsChunkSize: setsInHTTPContext("http2_chunk_size"), SetsStreamBuffer: setsInHTTPContext("http3_stream_buffer_size"),
	}
}

// NewInclude validates a file beyond what nginx -t can check. Its directives must stay valid with any routes that appear later,
// and must not override headgate's own directives. The error names the line.
func NewInclude(context Context, file string, text []byte) (Include, error) {
	if !includeName.MatchString(file) {
		return Include{}, errors.New(`the name of the file is not valid; write letters, digits and "._-"`)
	}
	directives, err := nginxsyntax.Parse(string(text))
	if err != nil {
		return Include{}, err
	}
	if err := checkDirectives(context, directives); err != nil {
		return Include{}, err
	}
	return RestoreInclude(context, file, shortHash(text), text), nil
}

var includeName = lazyregexp.New(`^[A-Za-z0-9._-]{1,128}$`)

func (i Include) CopyName() string { return i.Hash + "-" + string(i.Context) + "-" + i.Name }

type directiveRule struct {
	names    *regexp.Regexp
	contexts []Context
	allowed  bool
	advice   string
}

// directiveRules are tried in order, and the first match decides. A directive that matches no rule is allowed.
var directiveRules = sync.OnceValue(func() []directiveRule { //nolint:gochecknoglobals // never changed
	compile := func(names string) *regexp.Regexp { return regexp.MustCompile("^(" + names + ")$") }
	allow := func(names string, contexts ...Context) directiveRule {
		return directiveRule{names: compile(names), contexts: contexts, allowed: true}
	}
	deny := func(names, advice string, contexts ...Context) directiveRule {
		return directiveRule{names: compile(names), contexts: contexts, advice: advice}
	}
	const http, server, location = HTTPContext, ServerContext, LocationContext
	return []directiveRule{
		deny(`include`, "a change of that file would not be tested; put its content here", Contexts()...),
		deny(`.*_by_lua.*`, "headgate runs its own Lua code; write a plugin", http, server, location),
		allow(`(proxy|grpc)_set_header|fastcgi_param`, location),
		deny(`(proxy|grpc)_set_header|fastcgi_param`,
			"it would replace headgate's request headers or have no effect; move it to the folder location", http, server),
		deny(`add_header|proxy_hide_header`, "it would replace headgate's own or have no effect; move it to the folder server", http, location),
		deny(`access_log`, "it would replace headgate's own; move it to the folder server", location),
		deny(`error_log`, "it would replace headgate's own; move it to the folder http", server, location),
		deny(`error_page|recursive_error_pages`, "it would hold only for some routes; use the block pages of an EdgePolicy",
			http, server, location),
		deny(`(proxy|grpc|fastcgi)_ignore_headers`, "a pod could send requests past the router with X-Accel-Redirect; remove it",
			http, server, location),
		allow(`(proxy|fastcgi)_cache_path`, http),
		deny(`(proxy|fastcgi)_(cache|no_cache|store)(_.*)?`,
			"it could give one user's answer to another; use the block cache of an EdgePolicy, or put it into a server of your own",
			http, server, location),
		deny(`rewrite|try_files`, "the route is chosen already; use return for a redirect, and rewrite-target or URLRewrite for a path", server,
			location),
		// For many requests, the Lua router jumps to a named location before nginx would run these directives of the server block.
		deny(`if|set|return|break`, "it would hold only for some routes; move it to the folder location", server),
		deny(`allow|deny|satisfy|auth_.*|limit_req|limit_conn|limit_rate|mirror|sub_filter|add_(before|after)_body|client_body_in_file_only`,
			"it would also hold for headgate's internal servers, and could lock the daemon out; move it to the folder server", http),
		deny(`location`, "headgate chooses the location; write a server of your own into the folder http", server, location),
		deny(`listen|server_name|http2|http3|quic_.*`, "set the listeners in headgate.yaml, or write a server of your own into the folder http",
			server),
		deny(`ssl_.*`, "hosts have TLS settings of their own; set tls in headgate.yaml, or move it to the folder http", server),
		deny(`(proxy|grpc|fastcgi)_pass|lua_.*|modsecurity.*|real_ip_.*|set_real_ip_from`, "headgate sets it; remove it", server, location),
		deny(
			`(proxy|grpc|fastcgi|client|sub_filter|gzip|brotli|limit_rate|send_timeout|sendfile|open_file_cache|uninitialized_variable_warn)(_.*)?`,
			"some routes set it; move it to the folder server, where it holds for the others", location),
		deny(`gzip(_comp_level|_min_length|_types|_proxied|_vary)?|brotli(_comp_level|_min_length|_types)?|`+
			`underscores_in_headers|ignore_invalid_headers`,
			"headgate.yaml has a key for it; set that", http),
		deny(`lua_.*`, "headgate runs its own Lua code; remove it", http),
		deny(`server_names_hash_.*|modsecurity.*`, "headgate sets it when a host needs it; remove it", http),
	}
})

// Blocks other than if and limit_except, such as a custom server, may contain any directive except include.
func checkDirectives(context Context, directives []nginxsyntax.Directive) error {
	if err := checkNestedIncludes(context, directives); err != nil {
		return err
	}
	for _, d := range directives {
		if err := applyDirectiveRules(context, d); err != nil {
			return err
		}
		if d.Name == "if" || d.Name == "limit_except" {
			if err := checkDirectives(context, d.Block); err != nil {
				return err
			}
		}
	}
	return nil
}

func checkNestedIncludes(context Context, directives []nginxsyntax.Directive) (firstErr error) {
	nginxsyntax.Walk(directives, func(d nginxsyntax.Directive) {
		if d.Name == "include" && firstErr == nil {
			firstErr = applyDirectiveRules(context, d)
		}
	})
	return firstErr
}

func applyDirectiveRules(context Context, d nginxsyntax.Directive) error {
	rules := directiveRules()
	at := slices.IndexFunc(rules, func(r directiveRule) bool { return slices.Contains(r.contexts, context) && r.names.MatchString(d.Name) })
	if at < 0 || rules[at].allowed {
		return nil
	}
	return fmt.Errorf("line %d: %q is not allowed here: %s", d.Line, d.Name, rules[at].advice)
}

// A private nginx, which only simulates requests for `headgate explain`, gets no includes, because they may open ports and files.
func (c *conf) prepareIncludes(l Layout) error {
	if l.Private {
		return nil
	}
	c.includes = map[Context][]path{}
	for _, i := range l.Includes {
		copyPath, err := parsePath(l.TLSDir + "/" + i.CopyName())
		if err != nil {
			return fmt.Errorf("%w: Includes: %w", ErrLayout, err)
		}
		c.includes[i.Context] = append(c.includes[i.Context], copyPath)
		c.includesSetChunkSize = c.includesSetChunkSize || i.SetsChunkSize
		c.includesSetStreamBuffer = c.includesSetStreamBuffer || i.SetsStreamBuffer
		c.includeFiles = append(c.includeFiles, File{Path: copyPath.text, Content: i.Text})
	}
	return nil
}

func (c conf) writeIncludes(w *writer, context Context) {
	for _, copyPath := range c.includes[context] {
		w.directive("include", copyPath)
	}
}

func (c conf) writeServerIncludes(w *writer) {
	// A server block with any access_log directive inherits none from the http block. An include may have one, so repeat ours here.
	if c.hasAccessLog && len(c.includes[ServerContext]) > 0 {
		c.writeAccessLogFile(w)
	}
	c.writeIncludes(w, ServerContext)
}

func (c conf) writeLocationIncludes(w *writer, p profile) {
	// c.listener is nil while an internal server is being written.
	if c.listener == nil || len(c.includes[LocationContext]) == 0 {
		return
	}
	// A location with any proxy_set_header directive inherits none from the server block. An include may have one, so repeat ours here,
	// unless the location has written them already.
	if !p.setsOwnHeaders() {
		writeRequestHeaders(w, c.serverHeaders())
	}
	c.writeIncludes(w, LocationContext)
}
