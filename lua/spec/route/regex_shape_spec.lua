local shape_of = require("headgate.route.regex_shape").of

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

    it("reads no syntax whose cost or meaning it cannot know", function()
        for _, pattern in ipairs({
            "\\12", "(?R)", "(?P=n)", "\\p{L}", "[\\p{L}]", "\\Qa(\\E", "\\c(", "(*SKIP)a",
            "(?x) a", "(?#[)", "[[.a.]]", "a{,3}", "\\x{41}", "\\012+", "(?(1)a)", "(?C1)",
            "[a", "a\\", "a***",
        }) do
            assert.is_nil(shape_of(pattern), pattern)
        end
    end)

    it("counts the repeats of the worst alternative", function()
        assert.equal(3, shape_of("a*|(b+|c{2})d*e?|f+").repeats)
    end)

    it("knows a pattern with one starting point", function()
        assert.is_true(shape_of("^(a|b)").anchored)
        assert.is_false(shape_of("^a|b").anchored)
        assert.is_false(shape_of("a^").anchored)
    end)
end)
