"""Prints each JSON, YAML or TOML file as one line of canonical JSON, or null if it is invalid."""

import json
import sys
import tomllib

import yaml


class Loader(yaml.SafeLoader):
    """Reads the keys of a mapping as text, as Confman does."""

    def construct_mapping(self, node, deep=False):
        self.flatten_mapping(node)
        return {key.value: self.construct_object(value, True) for key, value in node.value}


def load_yaml(file):
    if ".exported." in file.name:
        return yaml.safe_load(file)
    return next(doc for doc in yaml.load_all(file, Loader) if doc is not None)


LOADERS = {"json": json.load, "toml": tomllib.load, "yaml": load_yaml}

for path in sys.argv[1:]:
    with open(path, "rb") as file:
        try:
            print(json.dumps(LOADERS[path.rsplit(".", 1)[1]](file), sort_keys=True, default=repr))
        except Exception as error:
            print(path, error, file=sys.stderr)
            print("null")
