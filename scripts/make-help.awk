# Prints the headings ("##@ ") and the described targets ("## ") of Makefiles, wrapped at 100 columns.
BEGIN { FS = ":[^#]*## "; width = 100; label = "  make %-21s" }

/^##@ / { printf "\n%s\n", substr($0, 5) }

/^[a-z0-9-]+:.*## / {
  line = sprintf(label, $1)
  indent = line
  gsub(/./, " ", indent)
  count = split($2, words, " ")
  for (i = 1; i <= count; i++) {
    if (length(line " " words[i]) > width) {
      print line
      line = indent
    }
    line = line " " words[i]
  }
  print line
}
