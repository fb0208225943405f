#!/usr/bin/env bash
# Records a run of the demo as docs/images/demo.svg, the animation in the README. Run it as root on an idle machine, because load
# lengthens the gaps. It builds nothing: `make demo-recording` builds bin/headgate and bin/demo first.
set -euo pipefail
cd "$(dirname "$0")/.."

readonly image=docs/images/demo.svg
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

# termtosvg ignores the exit code of the recorded command, so the command creates a file when it has succeeded.
cat >"$dir/run.sh" <<SCRIPT
printf '%s\n' drain repair kill | bin/demo -pause 3s && touch "$dir/succeeded"
SCRIPT
# termtosvg stops at the end of its input, so it reads from a pipe that stays open.
mkfifo "$dir/input"
termtosvg "$dir/demo.svg" --command "sh '$dir/run.sh'" --screen-geometry 100x24 --template window_frame \
  --min-frame-duration 50 --loop-delay 5000 <>"$dir/input"

if [ ! -e "$dir/succeeded" ]; then
  echo "record-demo: the demo has failed, so $image is unchanged" >&2
  exit 1
fi
cp "$dir/demo.svg" "$image"
echo "record-demo: wrote $image"
