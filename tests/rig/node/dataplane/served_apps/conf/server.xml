<Server port="-1">
  <Service name="Catalina">
    <Connector address="127.0.0.1" port="${port}" connectionTimeout="20000" maxKeepAliveRequests="${requests}"/>
    <Engine name="Catalina" defaultHost="localhost">
      <Host name="localhost" autoDeploy="false">
        <Context path="" docBase="${catalina.base}"><JarScanner scanClassPath="false"/></Context>
      </Host>
    </Engine>
  </Service>
</Server>
