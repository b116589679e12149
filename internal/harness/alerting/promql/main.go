// Command promql runs Prometheus' parser and query engine for package alerting. It reads JSON, and prints JSON. It is a
// module of its own, so that Tidemark's go.mod has none of the many modules that Prometheus needs.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/prometheus/prometheus/promql/parser"
)

func main() {
	err := errors.New("usage: promql firing|selectors")
	switch strings.Join(os.Args[1:], " ") {
	case "firing":
		err = answer(firingAfter)
	case "selectors":
		err = answer(selectorsOf)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func answer[In, Out any](compute func(context.Context, In) (Out, error)) error {
	var in In
	decoder := json.NewDecoder(os.Stdin)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&in); err != nil {
		return err
	}
	out, err := compute(context.Background(), in)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(out)
}

type selector struct {
	Name     string
	Matchers []matcher
}

type matcher struct{ Label, Operator, Value string }

func selectorsOf(_ context.Context, expression string) (all []selector, err error) {
	parsed, err := parser.NewParser(parser.Options{}).ParseExpr(expression)
	if err != nil {
		return nil, err
	}
	parser.Inspect(parsed, func(n parser.Node, _ []parser.Node) error {
		if v, ok := n.(*parser.VectorSelector); ok {
			s := selector{Name: v.Name}
			for _, m := range v.LabelMatchers {
				s.Matchers = append(s.Matchers, matcher{m.Name, m.Type.String(), m.Value})
			}
			all = append(all, s)
		}
		return nil
	})
	return all, nil
}
