# What an operator types and reads.

GUIDE=docs/guides/kvm.md
OPERATOR='tidemark --nats-url nats://127.0.0.1:4222' # the host's own site, whichever context root has selected

# prints HOST SCRIPT PATTERN
prints() {
	local output
	output=$(on "$1" "$2" 2>&1) && grep -q -- "$3" <<<"$output" || fail "at $1, '$2' must print '$3', but:"$'\n'"$output"
}

# refuses HOST SCRIPT PATTERN
refuses() {
	local output
	! output=$(on "$1" "$2" 2>&1) && grep -q -- "$3" <<<"$output" || fail "at $1, '$2' must fail with '$3', but:"$'\n'"$output"
	echo "$output"
}

# await_condition HOST NAME
await_condition() { eventually prints "$1" "$OPERATOR status -o json | jq -c '.attention[]'" "\"condition\":\"$2\""; }

await_ok() {
	eventually on east "$OPERATOR status --check"
	eventually on west "$OPERATOR status --check"
}

# type_in HOST COMMANDS runs them on a terminal, and agrees if they ask. What they print goes to $work/screen,
# without progress bars and colours.
type_in() {
	on "$1" "TERM=dumb script --quiet --return --echo never --command 'set -e; '${2@Q} /dev/null" <<<y |
		sed 's/\r*$//; s/\(\[y.N\]\).*/\1/; s/.*\r//; s/\x1b\[[0-9;]*[mK]//g' | tee "$work/screen"
}

# take_advice HOST CONDITION types the command that status offers for that host.
take_advice() {
	local command
	command=$(on "$1" "$OPERATOR status -o json" | jq -er --arg name "$2" 'first(.attention[] | select(.condition == $name)).do')
	echo "$command"
	type_in "$1" "${command#*"at host $1: "}"
}

# Demands a line of the guide on the screen. "..." stands for any text, and a word with a digit for any word.
on_screen() {
	local pattern
	pattern=$(sed -E 's/[][(){}*+?|^$\\]/\\&/g; s/\S*[0-9]\S*/\\S+/g; s/ *\.\.\. */.*/g; s/ +/ +/g' <<<"$1")
	grep -qE -- "$pattern *\$" "$work/screen" || fail "the guide shows a line that was not printed: $1"
}

# Types a block of the guide at the host that its first line names.
type_block() {
	[[ $1 =~ ^'# at '(east|west) ]] || fail "this block names no host: $1"
	local host=${BASH_REMATCH[1]}
	printf %s "$1"
	if [[ $1 == *'# repeat '* ]]; then eventually type_in "$host" "$1"; else type_in "$host" "$1"; fi
}

# follow TITLE types the commands of a section of the guide, and compares what they print with it.
follow() {
	local lines line language='' commands=''
	mapfile -t lines < <(awk -v title="## $1" '/^##/ { here = $0 == title } here' "$GUIDE")
	for line in "${lines[@]}"; do
		case $language:$line in
		':```sh') language=sh commands='' ;;
		':```text') language=text ;;
		'sh:```') language=''; type_block "$commands" ;;
		'text:```') language='' ;;
		sh:*) commands+=$line$'\n' ;;
		text:?*) on_screen "$line" ;;
		esac
	done
	[[ -n $commands ]] || fail "$GUIDE has no commands under '$1'"
}
