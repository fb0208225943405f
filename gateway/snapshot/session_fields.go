package snapshot

// renameSessionFields rewrites the sessionPersistence of a route from Gateway API 1.7 to 1.6, whose Go types headgate uses. For example,
// cookie.name becomes sessionName. It reports whether the route had such fields.
func renameSessionFields(route map[string]any) (renamed bool) {
	spec, _ := route["spec"].(map[string]any)
	for _, item := range asList(spec["rules"]) {
		rule, _ := item.(map[string]any)
		session, _ := rule["sessionPersistence"].(map[string]any)
		// In 1.7, the settings are nested under "cookie" or "header", depending on the session's type.
		carrier := "cookie"
		if session["type"] == "Header" {
			carrier = "header"
		}
		settings, found := session[carrier].(map[string]any)
		if !found {
			continue
		}
		renamed = true
		delete(session, carrier)
		for name, value := range settings {
			switch path := carrier + "." + name; {
			case name == "name":
				session["sessionName"] = value
			case path == "cookie.lifetimeType":
				session["cookieConfig"] = map[string]any{name: value}
			case path == "cookie.path" && value == "/": // drop it, because headgate always uses this path
			default:
				session[path] = value // the decoder reports it as unknown, under its original path
			}
		}
	}
	return renamed
}
