// SPDX-License-Identifier: Apache-2.0

// Command linearizable checks that the data of each image behaves as one
// register that is set once, by compare-and-set, wherever clients ask.
//
// It reads {image: [operation]} as JSON, and prints the images whose
// operations have no legal order. tools/studylib/history/register.py calls it.
package main

import (
	"encoding/json"
	"log"
	"os"
	"sort"

	"github.com/anishathalye/porcupine"
)

type operation struct {
	Kind, Site, Value string
	Began, Ended      int64
}

// The zero value is an image without data.
type register struct{ value, home string }

func step(state, input, _ interface{}) (bool, interface{}) {
	now, op := state.(register), input.(operation)
	switch {
	case op.Kind == "read" && op.Value == "":
		// Only the home must know at once; others hear of it later.
		return now.home != op.Site, now
	case op.Kind == "read":
		return now.value == op.Value, now
	case now.value == "":
		return true, register{op.Value, op.Site}
	default:
		// An upload without an answer may have been refused.
		return op.Kind == "maybe-set", now
	}
}

func main() {
	var images map[string][]operation
	if err := json.NewDecoder(os.Stdin).Decode(&images); err != nil {
		log.Fatal(err)
	}
	model := porcupine.Model{Init: func() interface{} { return register{} }, Step: step}
	illegal := []string{}
	for image, operations := range images {
		var history []porcupine.Operation
		for _, op := range operations {
			history = append(history, porcupine.Operation{Input: op, Call: op.Began, Return: op.Ended})
		}
		if !porcupine.CheckOperations(model, history) {
			illegal = append(illegal, image)
		}
	}
	sort.Strings(illegal)
	if err := json.NewEncoder(os.Stdout).Encode(illegal); err != nil {
		log.Fatal(err)
	}
}
