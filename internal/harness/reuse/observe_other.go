//go:build !linux

package main

import "errors"

func observe(string, func(view string) error) ([]string, error) { return nil, errors.ErrUnsupported }
