package snapshot

// renameSessionFields rewrites the sessionPersistence of a route from the format of Gateway API 1.7 to that of 1.6, because headgate uses
// the Go types of 1.6. For example, cookie.name becomes sessionName. It reports whether the route had any fields of 1.7.
func renameSessionFields(route map[string]any) (renamed bool) {
	spec, _ := route["spec"].(map[string]any)
	for _, item := range asList(spec["rules"]) {
		rule, _ := item.(map[string]any)
		session, _ := rule["sessionPersistence"].(map[string]any)
		// In 1.7, the settings are nested under "cookie" or "header", depending on the session's type.
		settingsField := "cookie"
		if session["type"] == "Header" {
			settingsField = "header"
		}
		settings, found := session[settingsField].(map[string]any)
		if !found {
			continue
		}
		renamed = true
		delete(session, settingsField)
		for name, value := range settings {
			switch path := settingsField + "." + name; {
			case name == "name":
				session["sessionName"] = value
			case path == "cookie.lifetimeType":
				session["cookieConfig"] = map[string]any{name: value}
			case path == "cookie.path" && value == "/": // drop the field, because headgate's cookies always have this path
			default:
				// Version 1.6 has no such field. Store it under a key such as "cookie.path", which the decoder later reports as unknown.
				session[path] = value
			}
		}
	}
	return renamed
}
