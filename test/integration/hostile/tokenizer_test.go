package hostile

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// directive is a parsed directive of nginx.conf. A block of Lua code counts as one argument.
// The injection tests parse the generated nginx.conf to check that hostile input has added no directive or argument.
type directive struct {
	name  string
	args  []string
	block []directive
	line  int
}

// confParser parses nginx.conf like nginx's ngx_conf_read_token, but more strictly: it rejects syntax that headgate never generates.
type confParser struct {
	text   string
	offset int
	line   int
}

func parseConf(text string) ([]directive, error) {
	p := &confParser{text: text, line: 1}
	const nested = false
	list, err := p.readBlock(nested)
	if err != nil {
		return nil, fmt.Errorf("line %d: %w", p.line, err)
	}
	return list, nil
}

func (p *confParser) readBlock(nested bool) ([]directive, error) {
	var list []directive
	for {
		word, quoted, err := p.nextToken()
		if err != nil {
			return nil, err
		}
		switch {
		case word == "" && !quoted: // the end of the file
			if nested {
				return nil, fmt.Errorf("the file ends within a block")
			}
			return list, nil
		case word == "}" && !quoted:
			if !nested {
				return nil, fmt.Errorf("a brace closes nothing")
			}
			return list, nil
		case quoted || word == ";" || word == "{":
			return nil, fmt.Errorf("%q where a directive begins", word)
		}
		d, err := p.readDirective(word)
		if err != nil {
			return nil, err
		}
		list = append(list, d)
	}
}

func (p *confParser) readDirective(name string) (directive, error) {
	d := directive{name: name, line: p.line}
	for {
		word, quoted, err := p.nextToken()
		switch {
		case err != nil:
			return d, err
		case quoted:
			d.args = append(d.args, word)
		case word == "" || word == "}":
			return d, fmt.Errorf("directive %s has no end", name)
		case word == ";":
			return d, nil
		case word == "{" && strings.HasSuffix(name, "_by_lua_block"):
			code, err := p.readLuaBlock()
			d.args = append(d.args, code)
			return d, err
		case word == "{" && (name == "map" || name == "geo"):
			d.block, err = p.readMapEntries()
			return d, err
		case word == "{":
			d.block, err = p.readBlock(true)
			return d, err
		default:
			d.args = append(d.args, word)
		}
	}
}

// readMapEntries reads the body of a map or geo block. Unlike directive names, its keys may be quoted.
func (p *confParser) readMapEntries() ([]directive, error) {
	var list []directive
	for {
		word, quoted, err := p.nextToken()
		if err != nil {
			return nil, err
		}
		if word == "}" && !quoted {
			return list, nil
		}
		d, err := p.readDirective(word)
		if err != nil {
			return nil, err
		}
		list = append(list, d)
	}
}

// nextToken returns a word, a quoted string, or one of ";", "{" and "}". At the end of the file, it returns an unquoted "".
func (p *confParser) nextToken() (word string, quoted bool, err error) {
	for p.offset < len(p.text) {
		c := p.text[p.offset]
		switch c {
		case '\n':
			p.line++
			p.offset++
		case ' ', '\t', '\r':
			p.offset++
		case '#':
			if end := strings.IndexByte(p.text[p.offset:], '\n'); end >= 0 {
				p.offset += end
			} else {
				p.offset = len(p.text)
			}
		case ';', '{', '}':
			p.offset++
			return string(c), false, nil
		case '"', '\'':
			return p.readQuoted(c)
		default:
			return p.readUnquoted()
		}
	}
	return "", false, nil
}

func (p *confParser) readQuoted(quoteChar byte) (word string, quoted bool, err error) {
	var b strings.Builder
	for i := p.offset + 1; i < len(p.text); i++ {
		switch c := p.text[i]; c {
		case '\n':
			return "", false, fmt.Errorf("a line ends within quotes")
		case '\\':
			i++
			if i < len(p.text) && !strings.ContainsRune("\"'\\", rune(p.text[i])) {
				b.WriteByte('\\') // nginx drops the backslash before a quote or a backslash, but keeps it before most other bytes
			}
			if i < len(p.text) {
				b.WriteByte(p.text[i])
			}
		case quoteChar:
			p.offset = i + 1
			// Only whitespace, ";", "{" or the ")" of an if condition may follow the closing quote.
			if p.offset < len(p.text) && !strings.ContainsRune(" \t\r\n;{)", rune(p.text[p.offset])) {
				return "", false, fmt.Errorf("%q right behind a quoted string", p.text[p.offset])
			}
			return b.String(), true, nil
		default:
			b.WriteByte(c)
		}
	}
	return "", false, fmt.Errorf("a quoted string has no end")
}

func (p *confParser) readUnquoted() (word string, quoted bool, err error) {
	start := p.offset
	for p.offset < len(p.text) {
		switch c := p.text[p.offset]; c {
		case ' ', '\t', '\r', '\n', ';', '{', '}':
			if c == '{' && p.text[p.offset-1] == '$' {
				return "", false, fmt.Errorf("a variable in braces")
			}
			return p.text[start:p.offset], false, nil
		case '"', '\'', '\\':
			return "", false, fmt.Errorf("%q within a bare word", c)
		}
		p.offset++
	}
	return p.text[start:], false, nil
}

// readLuaBlock reads Lua code from after its opening brace to its closing brace. It rejects comments, escapes, and strings that are
// not double-quoted, because they could hide a brace.
func (p *confParser) readLuaBlock() (string, error) {
	start := p.offset
	depth := 1
	for ; p.offset < len(p.text); p.offset++ {
		switch c := p.text[p.offset]; c {
		case '\n':
			p.line++
		case '"':
			// The closing quote must come before any line break or backslash.
			afterQuote := p.text[p.offset+1:]
			end := strings.IndexAny(afterQuote, "\"\n\\")
			if end < 0 || afterQuote[end] != '"' {
				return "", fmt.Errorf("a string of Lua that is not plain")
			}
			p.offset += 1 + end
		case '-', '[', '\'':
			rest := p.text[p.offset:]
			startsComment := strings.HasPrefix(rest, "--")
			startsLongString := strings.HasPrefix(rest, "[[") || strings.HasPrefix(rest, "[=")
			if startsComment || startsLongString || c == '\'' {
				return "", fmt.Errorf("code of Lua that is more than a call")
			}
		case '{':
			depth++
		case '}':
			depth--
			if depth == 0 {
				p.offset++
				return strings.TrimSpace(p.text[start : p.offset-1]), nil
			}
		}
	}
	return "", fmt.Errorf("a block of Lua has no end")
}

// allowedDirectives lists the directives that headgate generates, by enclosing block. Before you add one, check that users cannot
// inject anything through its arguments.
func allowedDirectives() map[string][]string {
	location := []string{
		"client_max_body_size", "client_body_buffer_size", "proxy_http_version", "proxy_set_header", "grpc_buffer_size", "grpc_set_header",
		"fastcgi_param", "fastcgi_index",
	}
	// The web application firewall. Its arguments are constants and a path from the host's configuration.
	location = append(location, "modsecurity", "modsecurity_rules", "error_log")
	// Settings from snippet annotations. Their arguments are numbers, flags and variables.
	location = append(location, "set", "sub_filter", "sub_filter_types", "sub_filter_once", "sub_filter_last_modified",
		"client_body_timeout", "send_timeout",
		"gzip", "gzip_vary", "gzip_comp_level", "gzip_min_length", "gzip_types", "gzip_proxied", "brotli")
	// Lua filters and error pages. The only variable arguments are status codes.
	location = append(location, "rewrite_by_lua_block", "header_filter_by_lua_block", "body_filter_by_lua_block", "log_by_lua_block",
		"lua_check_client_abort", "lua_transform_underscores_in_response_headers",
		"error_page", "recursive_error_pages", "proxy_intercept_errors", "fastcgi_intercept_errors", "proxy_pass_request_body")
	// The response cache: constants and variables.
	location = append(location, "proxy_cache", "proxy_cache_key", "proxy_ignore_headers", "proxy_cache_revalidate",
		"proxy_cache_background_update", "proxy_cache_lock",
		"proxy_cache_lock_timeout", "proxy_cache_max_range_offset", "sendfile", "open_file_cache", "uninitialized_variable_warn")
	for _, module := range []string{"proxy", "grpc", "fastcgi"} {
		for _, word := range []string{
			"buffering", "request_buffering", "buffer_size", "buffers", "busy_buffers_size", "max_temp_file_size", "next_upstream", "pass",
			"connect_timeout", "send_timeout", "read_timeout", "ssl_protocols", "ssl_ciphers", "ssl_name", "ssl_server_name", "ssl_verify",
			"ignore_client_abort", "ssl_conf_command", "ssl_verify_depth", "ssl_trusted_certificate", "ssl_certificate", "ssl_certificate_key",
		} {
			location = append(location, module+"_"+word)
		}
	}
	return map[string][]string{
		"": { // the top level of the file
			"load_module", "user", "daemon", "worker_processes", "worker_rlimit_nofile", "pid", "error_log", "pcre_jit",
			"thread_pool", "events", "http",
		},
		"events": {"worker_connections"},
		"http": {
			"lua_package_path", "lua_package_cpath", "lua_shared_dict", "lua_regex_match_limit", "lua_malloc_trim", "lua_regex_cache_max_entries",
			"init_by_lua_block", "init_worker_by_lua_block",
			"client_body_temp_path", "proxy_temp_path", "fastcgi_temp_path", "uwsgi_temp_path", "scgi_temp_path", "server_tokens", "sendfile",
			"request_pool_size", "limit_rate_after", "tcp_nopush", "tcp_nodelay",
			"reset_timedout_connection", "keepalive_timeout", "keepalive_requests", "client_header_buffer_size", "client_header_timeout",
			"large_client_header_buffers",
			"client_body_buffer_size", "client_body_timeout", "http2_max_concurrent_streams", "variables_hash_bucket_size",
			"variables_hash_max_size", "map_hash_bucket_size",
			"proxy_http_version", "proxy_connect_timeout", "proxy_send_timeout", "proxy_read_timeout", "proxy_buffer_size", "proxy_buffers",
			"proxy_max_temp_file_size",
			"proxy_redirect", "proxy_intercept_errors", "proxy_ignore_headers", "proxy_next_upstream_timeout", "proxy_next_upstream_tries",
			"access_log", "log_format", "ssl_protocols",
			"ssl_prefer_server_ciphers", "ssl_ciphers", "ssl_ecdh_curve", "ssl_session_cache", "ssl_session_timeout", "ssl_session_tickets",
			"ssl_buffer_size", "map", "geo",
			"error_log", "set_real_ip_from", "real_ip_header", "real_ip_recursive", "proxy_set_header", "upstream", "server",
			"proxy_headers_hash_max_size", "proxy_headers_hash_bucket_size",
			"proxy_cache_path", "server_names_hash_bucket_size", "server_names_hash_max_size", "modsecurity_rules",
			"http2_chunk_size", "http3_stream_buffer_size", "ssl_conf_command", "fastcgi_hide_header",
		},
		"upstream": {"server", "balancer_by_lua_block", "keepalive", "keepalive_time", "keepalive_timeout", "keepalive_requests"},
		"server": {
			"ssl_ciphers", "ssl_prefer_server_ciphers", "listen", "http2", "server_name", "ssl_certificate", "ssl_certificate_key",
			"ssl_certificate_by_lua_block", "ssl_client_hello_by_lua_block", "proxy_hide_header", "proxy_set_header", "add_header",
			"server_rewrite_by_lua_block", "log_by_lua_block", "header_filter_by_lua_block", "location", "access_log", "client_max_body_size",
			"client_body_buffer_size", "client_body_in_single_buffer", "keepalive_timeout",
			"default_type", "error_page", "large_client_header_buffers", "proxy_request_buffering", "proxy_buffering", "proxy_buffer_size",
			"proxy_buffers", "proxy_next_upstream",
			"set_real_ip_from", "real_ip_header", "error_log",
		},
		"location": append(location, "grpc_ignore_headers", "fastcgi_ignore_headers", "content_by_lua_block", "add_header", "return", "if",
			"internal", "default_type", "access_log"),
		"if": {"return"},
	}
}

// findInjections describes each directive that is not allowed in its block, and each argument that contains mark. blockName is the name of
// the enclosing block, or "" at the top level.
func findInjections(list []directive, blockName, mark string) []string {
	var found []string
	names := allowedDirectives()[blockName]
	for _, d := range list {
		if !slices.Contains(names, d.name) {
			found = append(found, fmt.Sprintf("line %d: %s in %q", d.line, d.name, blockName))
		}
		for _, a := range d.args {
			if strings.Contains(a, mark) {
				found = append(found, fmt.Sprintf("line %d: %s %q", d.line, d.name, a))
			}
		}
		if d.name == "map" || d.name == "geo" { // these blocks hold keys and values, not directives
			for _, pair := range d.block {
				if strings.Contains(pair.name+strings.Join(pair.args, " "), mark) {
					found = append(found, fmt.Sprintf("line %d: %s", pair.line, pair.name))
				}
			}
			continue
		}
		found = append(found, findInjections(d.block, d.name, mark)...)
	}
	return found
}

func checkConf(text, mark string) error {
	list, err := parseConf(text)
	if err != nil {
		return err
	}
	if found := findInjections(list, "", mark); len(found) > 0 {
		return fmt.Errorf("not expected: %s", strings.Join(found, ", "))
	}
	if strings.Contains(text, mark) {
		return fmt.Errorf("the text holds %q outside of any directive", mark)
	}
	return nil
}

func TestTokenizer(t *testing.T) {
	t.Parallel()
	const good = "events { worker_connections 1; }\nhttp { server { listen 1; location / { return 200 \"a\\\"b;}\"; } } }\n"
	if err := checkConf(good, "evil"); err != nil {
		t.Error(err)
	}
	for _, bad := range []string{
		"http { server { listen 1; evil on; } }",
		"http { server { listen evil; } }",
		"http { server { listen 1; } } }",
		"http { server { listen 1; location / { return 200 \"a\"b; } } }",
		"http { server { listen 1; location / { root /; } } }",
		"http { server { listen 1; location / { content_by_lua_block { os.execute('x') } } } }",
		"http { server { listen 1; location / { content_by_lua_block { a() -- } \n } } } }",
		"http { server { server_name \"a\n\"; } }",
		"http { server { server_name a\\ b; } }",
		"http { server { server_name ${x}; } }",
		"http { map $a $b { default evil; } }",
		"load_module x.so; http { # evil\n }",
		"http { server {",
		"http",
		"location / { }",
	} {
		if err := checkConf(bad, "evil"); err == nil {
			t.Errorf("nothing found in %q", bad)
		}
	}
}
