local shape_of = require("headgate.route.regex_shape").of

-- regex_shape analyzes a regex so that its run time can be limited. The field `watched` is the pattern with PCRE callouts "(?C)"
-- inserted, at which the proxy checks the elapsed time. The expected values below write a callout as "#".
describe("regex_shape", function()
    it("puts a callout wherever matching can branch", function()
        for pattern, want in pairs({
            ["/api/(.*)"] = "#/api/(##.*)",
            ["(?-i)a+?b|c"] = "#(?-i)#a+?b|c",
            ["(?:a|b){2,3}c"] = "#(?:#a|b){2,3}#c",
            ["(?<n>[]\\]*]+)(?=\\x41?)"] = "#(?<n>##[]\\]*]+)(?=##\\x41?)",
            ["\\(*[^](]{a}"] = "##\\(*[^](]{a}",
            ["a[[:^space:](]+b"] = "#a#[[:^space:](]+b",
            ["(a)b\\1"] = "#(#a)#b#\\1",
            [("a"):rep(66)] = "#" .. ("a"):rep(64) .. "#aa",
        }) do
            assert.equal(want, (shape_of(pattern).watched:gsub("%(%?C%)", "#")))
        end
    end)

    it("returns nil for invalid syntax and for syntax that it cannot analyze", function()
        for _, pattern in ipairs({
            "\\12", "(?R)", "(?P=n)", "\\p{L}", "[\\p{L}]", "\\Qa(\\E", "\\c(", "(*SKIP)a",
            "(?x) a", "(?#[)", "[[.a.]]", "a{,3}", "\\x{41}", "\\012+", "(?(1)a)", "(?C1)",
            "[a", "a\\", "a***",
        }) do
            assert.is_nil(shape_of(pattern), pattern)
        end
    end)

    it("counts the quantifiers in the most expensive alternative", function()
        assert.equal(3, shape_of("a*|(b+|c{2})d*e?|f+").repeats)
    end)

    it("detects whether a pattern is anchored at the start", function()
        assert.is_true(shape_of("^(a|b)").anchored)
        assert.is_false(shape_of("^a|b").anchored)
        assert.is_false(shape_of("a^").anchored)
    end)
end)
