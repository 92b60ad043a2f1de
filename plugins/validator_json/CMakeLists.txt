streamit_plugin(validator_json plugin.c LINK streamit_batch PkgConfig::JANSSON)
