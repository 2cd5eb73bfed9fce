#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# The DevStack plugin, which makes DevStack's Glance a glance_geo site.

function _glance_geo {
    "$GLANCE_BIN_DIR/glance-geo" --config-file "$GLANCE_API_CONF" "$@"
}

function install_glance_geo {
    # With USE_VENV, Glance has a virtual environment of its own.
    PIP_VIRTUAL_ENV=${PROJECT_VENV[glance]:-} \
        setup_develop "$GLANCE_GEO_DIR" "$GLANCE_GEO_EXTRAS"
    # setup_develop needs a setup.cfg, which the client does not have.
    pip_install -e "$GLANCE_GEO_DIR/client"
    # DevStack keeps glance-api.conf between runs. Its init_glance must not
    # use the site of the previous run, whose files may have been deleted.
    inidelete "$GLANCE_API_CONF" DEFAULT config_source
}

function configure_glance_geo_store {
    local stores
    stores=$(iniget "$GLANCE_API_CONF" DEFAULT enabled_backends)
    if [[ -z $stores ]]; then
        stores=file:file,http:http
        iniset "$GLANCE_API_CONF" file filesystem_store_datadir "$GLANCE_IMAGE_DIR"
        configure_reserved_stores
    fi
    iniset "$GLANCE_API_CONF" DEFAULT enabled_backends "geo:geo,${stores#geo:geo,}"
    iniset "$GLANCE_API_CONF" glance_store default_backend geo
    iniset "$GLANCE_API_CONF" geo geo_store_datadir "$GLANCE_GEO_DATA_DIR/chunks"
}

function configure_glance_geo {
    local conf=$GLANCE_API_CONF
    configure_glance_geo_store
    iniset "$conf" DEFAULT config_source glance_geo
    iniset "$conf" glance_geo driver glance_geo
    iniset "$conf" glance_geo site_name "$GLANCE_GEO_SITE"
    iniset "$conf" glance_geo listen "$GLANCE_GEO_LISTEN"
    iniset "$conf" glance_geo peers "$GLANCE_GEO_PEERS"
    iniset "$conf" glance_geo metadata_backend "$GLANCE_GEO_METADATA_BACKEND"
    iniset "$conf" glance_geo agent_socket "$GLANCE_GEO_DATA_DIR/agent.sock"
    iniset "$conf" glance_geo ca_file "$GLANCE_GEO_KEYS_DIR/ca.crt"
    iniset "$conf" glance_geo cert_file "$GLANCE_GEO_KEYS_DIR/site.crt"
    iniset "$conf" glance_geo key_file "$GLANCE_GEO_KEYS_DIR/site.key"
    iniset "$conf" glance_geo location_keys_file "$GLANCE_GEO_KEYS_DIR/location.keys"
    sed -i '/glance_geo/! s/\(context.*\) rootapp$/\1 egg:glance_geo#geo rootapp/' \
        "$GLANCE_API_PASTE_INI"
}

function init_glance_geo {
    # Like init_glance, begin each run without images.
    cleanup_glance_geo
    install -d -m 750 "$GLANCE_GEO_DATA_DIR"
    if [[ ! -e $GLANCE_GEO_KEYS_DIR/site.crt ]]; then
        _glance_geo ca init --dir "$GLANCE_GEO_DATA_DIR/ca"
        _glance_geo site init "$GLANCE_GEO_SITE" \
            --address "$(ipv6_unquote "$GLANCE_SERVICE_HOST")" \
            --ca-dir "$GLANCE_GEO_DATA_DIR/ca" --dir "$GLANCE_GEO_KEYS_DIR"
    fi
    _glance_geo config check
}

function start_glance_geo {
    local command="$GLANCE_BIN_DIR/glance-geo --config-file $GLANCE_API_CONF"
    run_process geo-agent "$GLANCE_BIN_DIR/glance-geo-agent --config-file $GLANCE_API_CONF"
    test_with_retry "$command site list" \
        "geo-agent did not start: see journalctl -u devstack@geo-agent" "$SERVICE_TIMEOUT"
    _glance_geo metadefs load --path "$GLANCE_METADEF_DIR"
    _glance_geo metadefs load --path "$GLANCE_GEO_DIR/etc/metadefs"
}

function cleanup_glance_geo {
    sudo rm -rf "$GLANCE_GEO_DATA_DIR"
}

if is_service_enabled g-api && is_service_enabled geo-agent; then
    case "$1 ${2:-}" in
        "stack install")
            echo_summary "Installing glance_geo"
            install_glance_geo
            ;;
        "stack post-config")
            echo_summary "Configuring glance_geo"
            configure_glance_geo
            init_glance_geo
            ;;
        "stack extra")
            # DevStack applies the post-config sections of local.conf after the
            # previous phase, and the agent must read them.
            echo_summary "Starting the glance_geo agent"
            start_glance_geo
            ;;
        "unstack "*)
            stop_process geo-agent
            ;;
        "clean "*)
            cleanup_glance_geo
            ;;
    esac
fi
