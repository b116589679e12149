package term

import (
	"strings"
	"testing"
)

func TestMessagesWrapBetweenWordsOnly(t *testing.T) {
	token := "tidemark-access1." + strings.Repeat("x", 40)
	for _, want := range []string{
		"tidemark: there is no pool\n  vms, so create it first",
		"see\n  `tidemark --context east mirror status vms/a`,\n  which says why",
		"the token\n  " + token + "\n  is damaged",
		"ATTENTION  vms/a  take over:\n  tidemark mirror promote --force 'vms/a b' && tidemark status,\n  or wait for the site",
		"create it first\n  (tidemark pool create some-pool)\n  and try again",
		"the site's key isn't in\n  /var/lib/tidemark/east/operator.nk",
		"仮想 仮想 仮想 仮想 仮想 仮想\n  仮想",
		"an open ` quote does not keep\n  the rest together",
	} {
		line := strings.ReplaceAll(want, "\n  ", " ")
		if got := wrapMessage(line, 30); got != want {
			t.Errorf("%s\nwant\n%s", got, want)
		}
		if got := wrapMessage(line, 0); got != line {
			t.Errorf("a pipe gets %q", got)
		}
	}
}

func TestHelpWraps(t *testing.T) {
	const help = `One paragraph that was written for a terminal that is wider than this
one is.

Examples:
  # A comment that is too long for the terminal, by far
  tidemark image create vms/prod/db/disk0 --size 1GiB  # whole

Available Commands:
  create-token Print a token with which another site follows
  list         List the peers

Flags:
  -o, --output string   how to print results: table or json
      --all             everything
`
	const want = `One paragraph that was written for a terminal that
is wider than this one is.

Examples:
  # A comment that is too long for the terminal,
  # by far
  tidemark image create vms/prod/db/disk0 --size 1GiB  # whole

Available Commands:
  create-token Print a token with which another
               site follows
  list         List the peers

Flags:
  -o, --output string
        how to print results: table or json
  --all
        everything
`
	if got := wrapHelp(help, 50); got != want {
		t.Errorf("it is\n%s", got)
	}
	if wrapHelp(help, 0) != help || wrapHelp(help, 100) != help {
		t.Error("the help changes in a pipe, or on a wide terminal")
	}
}
