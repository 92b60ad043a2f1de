"""The alerting rules that we ship for Prometheus."""

import os

import yaml

import harness

RULES = os.path.join(harness.ROOT, "deploy", "prometheus", "alerts.yml")


def load(path):
    with open(path, encoding="utf-8") as file:
        return yaml.safe_load(file)


def alerts():
    return [rule for group in load(RULES)["groups"] for rule in group["rules"]]
